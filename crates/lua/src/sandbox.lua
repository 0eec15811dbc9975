-- Builds the environment of scripts, and returns it with the functions that run code in it.
--
-- Scripts never get hold of the real globals or libraries. They see empty proxy tables that read through to them.
-- The upvalues keep the names of the functions that they wrap, because Lua's error messages use those names.

local native, libraries, loading_api = ...
local normalize, report, charge, compile = native.normalize, native.report, native.charge, native.loadstring
local charge_elements = native.charge_elements
local error, select, type, tonumber, tostring, unpack = error, select, type, tonumber, tostring, unpack
local pcall, xpcall, rawget, rawset, setmetatable = pcall, xpcall, rawget, rawset, setmetatable
local create, resume = coroutine.create, coroutine.resume
local insert, remove, foreachi, sort, concat = table.insert, table.remove, table.foreachi, table.sort, table.concat

local READ_ONLY = "Attempt to modify a readonly table"

-- The table behind each proxy.
local targets = {}

local function refuse_write()
  error(READ_ONLY, 2)
end

local function refuse_global(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local hidden_metatable = {}
targets[hidden_metatable] = {}
setmetatable(hidden_metatable, { __newindex = refuse_write, __metatable = hidden_metatable })

local function read_only(target)
  local metatable = { __index = target, __newindex = refuse_write, __metatable = hidden_metatable }
  local proxy = setmetatable({}, metatable)
  targets[proxy] = target
  return proxy, metatable
end

local function strict(target)
  return setmetatable(target, { __index = refuse_global })
end

local globals = {}
for _, name in ipairs({
  "_VERSION", "assert", "error", "gcinfo", "getmetatable", "ipairs", "next", "pairs", "rawequal", "select", "setmetatable",
  "tonumber", "tostring", "type",
}) do
  globals[name] = _G[name]
end
local environment, environment_metatable = read_only(globals)
globals._G = environment
globals.collectgarbage = native.collectgarbage

-- Raw access

function globals.rawget(table, key)
  return rawget(targets[table] or table, key)
end

function globals.rawset(table, ...)
  if targets[table] then error(READ_ONLY, 0) end
  return rawset(table, ...)
end

-- Lua 5.1.5 computes the number of results in 32 bits, and writes past its stack if that overflows (CVE-2025-46817).

local LARGEST_INDEX = 2 ^ 31 - 2

function globals.unpack(list, first, last)
  if (first or last) and type(list) == "table" then
    local from, to = tonumber(first) or 1, tonumber(last) or #list
    local fits = from >= -LARGEST_INDEX and from <= LARGEST_INDEX and to >= -LARGEST_INDEX and to <= LARGEST_INDEX
    -- A range that is too long and does not overflow gives the usual error.
    if not (fits and to - from < LARGEST_INDEX) then return unpack(list, 1, LARGEST_INDEX) end
  end
  return unpack(list, first, last)
end

-- These loop in C from a position to the length of a table. A script can make both arbitrarily far apart.

local function charge_span(table, position)
  position = type(table) == "table" and tonumber(position)
  if not position then return end
  -- Lua wraps a position that does not fit in 32 bits.
  local span = position < 2 ^ 31 and #table - position or position
  if span > 256 then charge_elements(span) end
end

function table.insert(table, ...)
  if targets[table] then error(READ_ONLY, 0) end
  if select("#", ...) > 1 then charge_span(table, (...)) end
  return insert(table, ...)
end

function table.remove(table, position)
  if position then charge_span(table, position) end
  return remove(table, position)
end

function table.foreachi(table, body)
  charge_span(table, 1)
  return foreachi(table, body)
end

-- Catching errors. An error that stops the script is raised again.

local function caught(problem)
  local problem, is_stopped = normalize(problem)
  if is_stopped then error(problem, 0) end
  return problem
end

local function finish(ok, ...)
  if ok then return true, ... end
  return false, caught((...))
end

local function finish_pcall(ok, ...)
  if ok then return true, ... end
  local problem = caught((...))
  if type(problem) == "table" and type(rawget(problem, "err")) == "string" then return false, problem.err end
  return false, problem
end

function globals.pcall(...)
  return finish_pcall(pcall(...))
end

function globals.xpcall(body, handler)
  return finish(xpcall(body, function(problem)
    local problem, is_stopped = normalize(problem)
    -- The instruction hook is off while its own error is handled, so the script's handler must not run then.
    if is_stopped then return problem end
    return handler(problem)
  end))
end

-- Each coroutine counts its instructions from zero, so creating one is charged.
function coroutine.create(body)
  charge()
  return create(body)
end

function coroutine.resume(...)
  return finish(resume(...))
end

local function finish_wrapped(ok, ...)
  if ok then return ... end
  error(caught((...)), 0)
end

function coroutine.wrap(body)
  charge()
  local thread = create(body)
  return function(...) return finish_wrapped(resume(thread, ...)) end
end

-- A long sort compares in Lua, where the instruction hook can stop it.

local function is_long_string(value)
  return type(value) == "string" and #value > 4096
end

local function less(a, b)
  if is_long_string(a) then charge_elements(#a / 256) end
  return a < b
end

local function is_quick_to_sort(table)
  if #table >= 256 then return false end
  for index = 1, #table do
    if is_long_string(rawget(table, index)) then return false end
  end
  return true
end

function table.sort(table, compare)
  if type(table) ~= "table" or is_quick_to_sort(table) then return sort(table, compare) end
  return sort(table, compare and function(a, b) return (compare(a, b)) end or less)
end

-- Loading source text

function globals.loadstring(source, name)
  return compile(source, name or source, environment)
end

function globals.load(reader, name)
  local pieces = {}
  for piece in reader do
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return compile(concat(pieces), name or "=(load)", environment)
end

-- Libraries

local next_match = native.next_match

function string.gmatch(...)
  local subject, pattern = native.gmatch(...)
  local position = 0
  local function advance(next_position, ...)
    position = next_position
    return ...
  end
  return function() return advance(next_match(subject, pattern, position)) end
end
string.gfind = string.gmatch

libraries.coroutine, libraries.table = coroutine, table
for name, library in pairs(libraries) do
  globals[name] = read_only(library)
end
globals.redis = globals.server
getmetatable("").__metatable = read_only({ __index = globals.string })
strict(globals)

local loading_server = read_only(strict(loading_api))
local loading_globals = strict({ server = loading_server, redis = loading_server })

-- Entry points. Each returns what xpcall does.

local entry = { environment = environment }

function entry.run_script(script, keys, arguments)
  environment_metatable.__index = globals
  globals.KEYS, globals.ARGV = keys, arguments
  return xpcall(script, report)
end

function entry.run_function(callback, keys, arguments)
  environment_metatable.__index = globals
  globals.KEYS, globals.ARGV = nil, nil
  return xpcall(function() return (callback(keys, arguments)) end, report)
end

function entry.run_library(library)
  environment_metatable.__index = loading_globals
  return xpcall(library, report)
end

return entry
