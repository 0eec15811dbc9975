-- One step of putting the elements of the temporary list `old` before those of the list `new`.
local old, new = KEYS[1], KEYS[2]
local step = tonumber(ARGV[1])
local temporary_ttl = ARGV[2]
local old_expiry = tonumber(ARGV[3])

if redis.call('EXISTS', old) == 0 then return { ok = 'gone' } end

-- A short list is replaced at once, so that consumers get the old elements in their order.
local length = redis.call('LLEN', new)
if length <= step then
  local expiry = old_expiry
  if length > 0 then
    expiry = redis.call('PEXPIRETIME', new)
    redis.call('RPUSH', old, unpack(redis.call('LRANGE', new, 0, -1)))
  end
  redis.call('PERSIST', old)
  redis.call('RENAME', old, new)
  if expiry >= 0 then redis.call('PEXPIREAT', new, string.format('%.0f', expiry)) end
  return { ok = 'merged' }
end

local last = redis.call('LRANGE', old, -step, -1)
local reversed = {}
for index = 1, #last do reversed[index] = last[#last + 1 - index] end
redis.call('LPUSH', new, unpack(reversed))
redis.call('LTRIM', old, 0, -#last - 1)
return { ok = redis.call('PEXPIRE', old, temporary_ttl) == 1 and 'more' or 'merged' }
