-- Completes the environment of scripts and makes it read-only. Runs once per interpreter, with the real globals.
--
-- Scripts reach shared tables only through views: empty tables whose metatables forward reads and reject writes.
-- `targets` maps each view to its table. No function may hand a target to a script.

local environment, targets = ...
local globals = _G

local caught, is_native, sort_plain = helpers.caught, helpers.is_native, helpers.sort_plain
local next, rawget, setmetatable = helpers.next, helpers.rawget, helpers.setmetatable
local error, pcall, type, xpcall = error, pcall, type, xpcall
local create, resume, sort = coroutine.create, coroutine.resume, table.sort

local function expect(kind, value, number, name)
  if type(value) ~= kind then
    error("bad argument #" .. number .. " to '" .. name .. "' (" .. kind .. " expected, got " .. type(value) .. ")", 3)
  end
end

-- Catching errors. `caught` raises again if the script is being aborted.

local function settle(ok, ...)
  if ok then return true, ... end
  return false, caught((...))
end

-- Redis's pcall reduces an error reply to its text.
local function settle_as_text(ok, ...)
  if ok then return true, ... end
  local problem = caught((...))
  if type(problem) == "table" and type(problem.err) == "string" then return false, problem.err end
  return false, problem
end

function globals.pcall(...)
  return settle_as_text(pcall(...))
end

-- The handler of the innermost `xpcall`, which cannot yield. It is weak, because an abort leaves the handler here.
local innermost = setmetatable({}, { __mode = "v" })

local function relay(problem)
  -- Hooks are disabled while an error from a hook is handled, so an abort must not reach the script's handler.
  local catchable, value = pcall(caught, problem)
  if not catchable then return value end
  local handler = innermost[1]
  return handler(value)
end

local function leave(outer, ok, ...)
  innermost[1] = outer
  if ok then return true, ... end
  return false, caught((...))
end

function globals.xpcall(body, handler)
  local outer = innermost[1]
  innermost[1] = handler
  return leave(outer, xpcall(body, relay))
end

function coroutine.resume(...)
  return settle(resume(...))
end

local function propagate(ok, ...)
  if ok then return ... end
  error(caught((...)), 3)
end

function coroutine.wrap(body)
  expect("function", body, 1, "wrap")
  local thread = create(body)
  return function(...) return propagate(resume(thread, ...)) end
end

-- Functions that loop over a callback. The hook fires only if part of the loop is Lua code.

local function ascending(a, b)
  return a < b
end

function table.sort(list, before)
  expect("table", list, 1, "sort")
  if before == nil then
    if not sort_plain(list) then sort(list, ascending) end
    return
  end
  expect("function", before, 2, "sort")
  sort(list, is_native(before) and function(a, b) return (before(a, b)) end or before)
end

function table.foreach(subject, visit)
  if type(subject) ~= "table" then expect("table", subject, 1, "foreach") end
  if type(visit) ~= "function" then expect("function", visit, 2, "foreach") end
  for key, value in next, targets[subject] or subject do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function table.foreachi(list, visit)
  if type(list) ~= "table" then expect("table", list, 1, "foreachi") end
  if type(visit) ~= "function" then expect("function", visit, 2, "foreachi") end
  for index = 1, #list do
    local result = visit(index, rawget(list, index))
    if result ~= nil then return result end
  end
end

local function read_all(reader)
  local fragments = {}
  while true do
    local fragment = reader()
    if fragment == nil or fragment == "" then return table.concat(fragments) end
    fragments[#fragments + 1] = fragment
  end
end

function globals.load(reader, name)
  expect("function", reader, 1, "load")
  local ok, source = settle(pcall(read_all, reader))
  if not ok then return nil, source end
  return loadstring(source, name or "=(load)")
end

string.gfind = string.gmatch
string.dump = nil

-- Sealing.

local function reject_write()
  error("Attempt to modify a readonly table", 2)
end

-- What `getmetatable` returns for a view.
local opaque = {}

local function seal(target, view)
  targets[view] = target
  return setmetatable(view, { __index = target, __newindex = reject_write, __metatable = opaque })
end

seal({}, opaque)

local exposed = {}
for _, name in ipairs({
  "_G", "_VERSION", "assert", "bit", "cjson", "cmsgpack", "collectgarbage", "coroutine", "error", "gcinfo",
  "getmetatable", "ipairs", "load", "loadstring", "math", "next", "os", "pairs", "pcall", "rawequal", "rawget",
  "rawset", "redis", "select", "setmetatable", "string", "struct", "table", "tonumber", "tostring", "type", "unpack",
  "xpcall",
}) do
  exposed[name] = true
end

for name, value in next, globals do
  if not exposed[name] then
    globals[name] = nil
  elseif type(value) == "table" then
    globals[name] = seal(value, value == globals and environment or {})
  end
end

-- Valkey's name for the same table.
globals.server = globals.redis

getmetatable("").__metatable = seal({ __index = string }, {})

local function reject_unknown(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

setmetatable(globals, { __index = reject_unknown })

return seal, reject_write, reject_unknown, setmetatable
