-- The environment of scripts. A script reaches only what `globals` lists, and can change nothing that outlives it.
--
-- Work is counted in steps: one instruction, or 8 bytes of memory. The instructions of this file count too, so nothing
-- that runs during a script may depend on earlier scripts. The collector runs only between scripts.
local host, host_names, patterns_source = ...
local type, select, error, pcall, floor = type, select, error, pcall, math.floor

local HOOK_STEPS, REPORT_STEPS, DEPTH_MAX, VALUE_COUNT_MAX = 500, 10000, 1000, 8000
local NO_MEMORY = "not enough memory"
local unreported, is_stopped, ids, id_count

-- `host` is the only Python object here. It returns true and results, false and an error, or nil to stop the script.
local function host_results(status, ...)
  if status then return ... end
  is_stopped = is_stopped or status == nil
  error((...), 0)
end

local function charge(steps)
  unreported = unreported + steps
  if unreported > REPORT_STEPS then
    steps, unreported = unreported, 0
    host_results(host("steps", steps))
  end
  return true
end

local function hook()
  if not debug.getinfo(3, "") then return end -- in `run`, where nothing would catch an error
  charge(HOOK_STEPS)
  -- Lua's own limit depends on how far earlier scripts have grown the stack.
  if debug.getinfo(DEPTH_MAX, "") then host_results(host("overflow")) end
end

local function sized(value)
  if type(value) == "string" then charge(4 + #value / 8) end
  return value
end

local function values(...)
  charge(2 * select("#", ...))
  return ...
end

local function key(value)
  local kind = type(value)
  if kind == "number" or kind == "string" or kind == "boolean" or kind == "nil" then return value end
  error("a table key must be a string, a number or a boolean, got a " .. kind, 2)
end

local meter = setmetatable({charge = charge, values = values, key = key}, {
  __concat = function(_, value)
    if type(value) == "string" then charge(4 + #value / 8) end
    return value
  end,
})

-- Arguments. C would wrap larger integers around, after they have passed the checks here.
local function integer(value, default)
  local number = tonumber(sized(value or default or false))
  if not (number and number > -2 ^ 31 and number < 2 ^ 31 - 1) then error("bad argument (32-bit number expected)", 3) end
  return number < 0 and -floor(-number) or floor(number)
end

local function text(value)
  if type(value) == "string" then return value end
  if type(value) == "number" then return tostring(value) end
  error("bad argument (string expected, got " .. type(value) .. ")", 3)
end

-- Wraps a C function whose work is proportional to its arguments. Its buffers leave several copies as garbage.
local function linear(builtin)
  return function(...)
    local arguments = {...}
    for i = 1, select("#", ...) do charge(32 + (type(arguments[i]) == "string" and #arguments[i] or 0)) end
    return builtin(...)
  end
end

local protected = {}
local function refuse_change() error("Attempt to modify a readonly table", 2) end
local function writable(t) return protected[t] and refuse_change() or t end
local function protect(content)
  local proxy = setmetatable({}, {__index = content, __newindex = refuse_change, __metatable = false})
  protected[proxy] = true
  return proxy
end

local function pick(library, names)
  local picked = {}
  for name in string.gmatch(names, "%S+") do picked[name] = library[name] end
  return picked
end

local globals = pick(_G, "_VERSION getmetatable ipairs next pairs rawequal rawget select type")
local strings, tables = pick(string, "char len"), pick(table, "getn")
local libraries = {
  string = strings, table = tables, bit = {}, cmsgpack = {}, struct = {}, cjson = {null = newproxy()},
  math = pick(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max min mod
    modf pi pow rad sin sinh sqrt tan tanh]]),
  redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3, REDIS_VERSION = "7.0.15",
    REDIS_VERSION_NUM = 0x7000f, replicate_commands = function() return true end,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    set_repl = function(flags)
      if flags ~= 3 then error("Invalid replication flags. Every write is replicated; use REPL_ALL.", 2) end
    end,
  },
}
for name, library, field in string.gmatch(host_names, "((%w+)%.(%S+))") do
  libraries[library][field] = function(...)
    -- With thousands of arguments on the stack, lupa would have no room left for its own work.
    if select("#", ...) > 100 then return host_results(host("many", name, select("#", ...), {...})) end
    return host_results(host(name, ...))
  end
end

-- A script can neither catch nor imitate the errors that stop it.
local function caught(is_ok, ...)
  if is_ok then return true, ... end
  local problem = ...
  if is_stopped or problem == NO_MEMORY then error(problem, 0) end
  charge(HOOK_STEPS) -- the error may have come from calling the hook, on a full C stack
  return false, sized(type(problem) == "table" and rawget(problem, "err") or problem)
end

function globals.pcall(...) return caught(pcall(...)) end

-- The handler runs after the stack is unwound. Lua would run it inside the hook, where instructions are not counted.
function globals.xpcall(body, handler)
  local function handle(is_ok, ...)
    if is_ok then return true, ... end
    return false, (select(2, caught(pcall(handler, ...))))
  end
  return handle(caught(pcall(body)))
end

function globals.error(problem, level)
  level = integer(level, 1)
  error(problem == NO_MEMORY and problem .. "." or problem, level > 0 and level + 1 or 0)
end

function globals.assert(...)
  if ... then return ... end
  globals.error(select(2, ...) or "assertion failed!", 2)
end

function globals.tostring(value)
  local kind, meta = type(value), debug.getmetatable(value)
  charge(32)
  if kind ~= "table" and kind ~= "function" and kind ~= "userdata" or meta and rawget(meta, "__tostring") then
    return tostring(value)
  end
  if not ids[value] then ids[value], id_count = id_count + 1, id_count + 1 end
  return string.format("%s: 0x%08x", kind, ids[value])
end

function globals.unpack(t, first, last)
  first, last = integer(first, 1), integer(last, #t)
  if last - first >= VALUE_COUNT_MAX then error("too many results to unpack", 2) end
  charge(2 * math.max(last - first, 0))
  if first == 1 and last == #t then return unpack(t) end -- arguments count towards the limit of Lua
  return unpack(t, first, last)
end

function globals.tonumber(value, base) return tonumber(sized(value), base) end
function globals.rawset(t, name, value) return rawset(writable(t), key(name), value) end
function globals.setmetatable(t, meta) return setmetatable(writable(t), meta) end
function globals.collectgarbage() return 0 end

for name, builtin in pairs(pick(string, "format lower reverse upper")) do strings[name] = linear(builtin) end
function strings.sub(...) return sized(string.sub(...)) end
function strings.byte(...) return values(string.byte(...)) end
function strings.rep(piece, count)
  count = math.max(integer(count), 0)
  charge(math.max(#text(piece), 1) * count)
  return string.rep(piece, count)
end

function tables.concat(t, separator, first, last)
  separator, first, last = text(separator or ""), integer(first, 1), integer(last, #t)
  local size = 0
  for i = first, last do size = size + #text(rawget(t, i)) + #separator end
  charge(size)
  return table.concat(t, separator, first, last)
end

function tables.insert(t, ...)
  if protected[t] then refuse_change() end
  if select("#", ...) > 1 then charge(math.abs(#t - integer((...)))) end
  table.insert(t, ...)
end

function tables.remove(t, position)
  if position then charge(math.abs(#t - integer(position))) end
  return table.remove(t, position)
end

function tables.sort(t, is_less)
  table.sort(t, function(a, b)
    if is_less then return is_less(a, b) end
    return a < sized(b)
  end)
end

function tables.maxn(t)
  local highest = 0
  for name in pairs(t) do highest = type(name) == "number" and name > highest and name or highest end
  return highest
end

assert(loadstring(patterns_source, "@patterns"))(strings, tables.concat, charge, integer, text)

for name, library in pairs(libraries) do globals[name] = protect(library) end
globals.server, globals._G = globals.redis, protect(globals)
setmetatable(globals, {__index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. text(name) .. "'", 2)
end})
debug.setmetatable("", {__index = strings, __metatable = false})

local collect_at_kb = 0
local function collect()
  if collectgarbage("count") > collect_at_kb then
    collectgarbage("collect")
    collect_at_kb = 2 * collectgarbage("count") + 1024
  end
  collectgarbage("stop")
end

-- The space keeps Lua from taking the source for bytecode.
local function syntax_error(source)
  collect()
  return (select(2, loadstring(" " .. source, "@user_script")))
end

local function compile(metered_source)
  return setfenv(assert(loadstring(metered_source, "@user_script")), globals._G)(meter)
end

local function run(script, keys, arguments)
  unreported, is_stopped, ids, id_count = HOOK_STEPS, false, {}, 0
  globals.KEYS, globals.ARGV = keys, arguments
  debug.sethook(hook, "", HOOK_STEPS)
  local is_ok, result = pcall(script)
  debug.sethook()
  globals.KEYS, globals.ARGV, ids = nil, nil, nil
  collect()
  return is_ok, result, unreported
end

return syntax_error, compile, run, libraries.cjson.null
