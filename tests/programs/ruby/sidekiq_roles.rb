# Sidekiq's roles `work` and `enqueue`, which tests/cluster/clients/programs/failover.rs describes. Sidekiq reads REDIS_URL itself.

require "sidekiq"

# With redis-rb 4.8, Sidekiq 6 prints a warning for every job.
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)

class RecordJob
  include Sidekiq::Job

  def perform(number)
    File.write("done", "#{number}\n", mode: "a")
  end
end

unless Sidekiq.server?
  exec("sidekiq", "--require", __FILE__) if ARGV.first == "work"

  $stdout.sync = true
  # The standard output is for the acknowledged jobs alone.
  Sidekiq.logger.level = Logger::WARN
  $stdin.each_line do |line|
    RecordJob.perform_async(Integer(line))
    puts line
  end
end
