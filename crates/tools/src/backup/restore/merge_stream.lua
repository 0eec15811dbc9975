-- One step of copying the entries of the stream `new` to the end of the temporary stream `old`. The
-- step that catches up also copies the groups, and gives `old` the name of `new`.
local old, new = KEYS[1], KEYS[2]
local step = tonumber(ARGV[1])
local temporary_ttl = ARGV[2]
local expiry = tonumber(ARGV[3])
local last_old_id = ARGV[4]
local old_length = tonumber(ARGV[5])

local function to_map(list)
  local map = {}
  for index = 1, #list, 2 do map[list[index]] = list[index + 1] end
  return map
end

-- The parts of an ID have too many digits for Lua's numbers.
local function sortable(id)
  local ms, sequence = string.match(id, '(%d+)-(%d+)')
  return string.rep('0', 20 - #ms) .. ms .. string.rep('0', 20 - #sequence) .. sequence
end

local function is_after(id, other)
  return sortable(id) > sortable(other)
end

local function has_entry(key, from, to)
  return #redis.call('XRANGE', key, from, to, 'COUNT', 1) > 0
end

-- Deletes the copies of entries that clients have deleted since an earlier step.
local function remove_deleted()
  local surplus = redis.call('XLEN', old) - old_length - redis.call('XLEN', new)
  local after = last_old_id
  while surplus > 0 do
    local entries = redis.call('XRANGE', old, '(' .. after, '+', 'COUNT', math.min(step, 100))
    if #entries == 0 then return end
    for _, entry in ipairs(entries) do
      after = entry[1]
      if not has_entry(new, after, after) then surplus = surplus - redis.call('XDEL', old, after) end
    end
  end
end

local function copy_consumers(group)
  for _, consumer in ipairs(redis.call('XINFO', 'CONSUMERS', new, group)) do
    redis.call('XGROUP', 'CREATECONSUMER', old, group, to_map(consumer).name)
  end
  local from = '-'
  repeat
    local page = redis.call('XPENDING', new, group, from, '+', 1000)
    for _, pending in ipairs(page) do
      local id, consumer, idle = unpack(pending)
      local deliveries = string.format('%.0f', math.min(pending[4], 2 ^ 53))
      if idle < 0 then
        redis.call('XNACK', old, group, 'FAIL', 'IDS', 1, id, 'RETRYCOUNT', deliveries, 'FORCE')
      else
        redis.call('XCLAIM', old, group, consumer, 0, id, 'IDLE', idle, 'RETRYCOUNT', deliveries, 'FORCE', 'JUSTID')
      end
      from = '(' .. id
    end
  until #page < 1000
end

-- A group has one position, so it must go back if it has not had all old entries. Returns whether
-- any will then get new entries for a second time.
local function copy_groups()
  local old_positions = {}
  for _, fields in ipairs(redis.call('XINFO', 'GROUPS', old)) do
    local group = to_map(fields)
    old_positions[group.name] = group['last-delivered-id']
  end
  local redelivers = false
  for _, fields in ipairs(redis.call('XINFO', 'GROUPS', new)) do
    local group = to_map(fields)
    local position = group['last-delivered-id']
    local old_position = old_positions[group.name]
    if not old_position then
      redis.call('XGROUP', 'CREATE', old, group.name, position)
    elseif is_after(last_old_id, old_position) and has_entry(old, '(' .. old_position, last_old_id) then
      redelivers = redelivers or has_entry(new, '-', position)
    elseif is_after(position, old_position) then
      redis.call('XGROUP', 'SETID', old, group.name, position)
    end
    copy_consumers(group.name)
  end
  return redelivers
end

if redis.call('EXISTS', old) == 0 then return { ok = 'gone' } end

local redelivers = false
if redis.call('EXISTS', new) == 1 then
  local stream = to_map(redis.call('XINFO', 'STREAM', new))
  if has_entry(new, '-', last_old_id) then return { ok = 'the stream has entries that are not newer than the old ones' } end
  if (stream['pids-tracked'] or 0) > 0 then return { ok = 'the stream would forget its idempotent producers' } end

  local copied_id = to_map(redis.call('XINFO', 'STREAM', old))['last-generated-id']
  local last_id = stream['last-generated-id']
  if is_after(last_id, copied_id) then
    local entries = redis.call('XRANGE', new, '(' .. copied_id, '+', 'COUNT', step)
    for _, entry in ipairs(entries) do redis.call('XADD', old, entry[1], unpack(entry[2])) end
    if #entries == step then
      redis.call('PEXPIRE', old, temporary_ttl)
      return { ok = 'more' }
    end
    redis.call('XSETID', old, last_id)
  end
  remove_deleted()
  redelivers = copy_groups()
  expiry = redis.call('PEXPIRETIME', new)
end
redis.call('PERSIST', old)
redis.call('RENAME', old, new)
if expiry >= 0 then redis.call('PEXPIREAT', new, string.format('%.0f', expiry)) end
return { ok = redelivers and 'rewound' or 'merged' }
