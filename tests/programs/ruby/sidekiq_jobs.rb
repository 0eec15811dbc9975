# Sidekiq: a worker runs immediate jobs and a scheduled job, and keeps a failed job for a retry.

require "sidekiq"
require "sidekiq/api"

url = ENV.fetch("REDIS_URL")

# snippet: Sidekiq
Sidekiq.configure_server { |config| config.redis = { url: url } }
Sidekiq.configure_client { |config| config.redis = { url: url } }
# end of snippet

class AddJob
  include Sidekiq::Job

  def perform(x, y)
    sum = x + y
    Sidekiq.redis { |redis| redis.rpush("sums", sum) }
  end
end

def sums
  Sidekiq.redis { |redis| redis.lrange("sums", 0, -1) }.map(&:to_i).sort
end

unless Sidekiq.server?
  worker = spawn("sidekiq", "--require", __FILE__)
  begin
    3.times { |n| AddJob.perform_async(n, n) }
    AddJob.perform_in(1, 4, 5)
    AddJob.perform_async(1, "one")
    deadline = Time.now + 60
    sleep 0.1 until (sums.size >= 4 && Sidekiq::RetrySet.new.size == 1) || Time.now > deadline
    raise "wrong sums: #{sums}" unless sums == [0, 2, 4, 9]
    raise "the failed job is not kept" unless Sidekiq::RetrySet.new.map(&:args) == [[1, "one"]]
    raise "the worker is not listed" unless Sidekiq::ProcessSet.new.size == 1
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
end
