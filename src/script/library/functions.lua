-- Runs the top level of a function library, in an environment that has only `redis.register_function` and logging.
--
-- Every call runs the top level again and takes the callback that it registers. Its upvalues are therefore new, and no
-- call sees what an earlier one did, which may have been aborted or have run on another thread or node.

local globals, register, callback_of, seal, reject_write, reject_unknown, setmetatable = ...
local error, log = error, redis.log

local is_loading, is_for_call, to_skip, callback

local api = {}
for _, name in ipairs({
  "LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING", "REDIS_VERSION", "REDIS_VERSION_NUM",
}) do
  api[name] = redis[name]
end

function api.log(...)
  if not (is_loading and is_for_call) then log(...) end
end

function api.register_function(...)
  if not is_loading then
    error({ err = "ERR redis.register_function can only be called on FUNCTION LOAD command" })
  elseif is_for_call then
    if to_skip == 0 then callback = callback_of(...) end
    to_skip = to_skip - 1
  else
    register(...)
  end
end

local strict = { __index = reject_unknown }
local load_globals = setmetatable({ redis = seal(setmetatable(api, strict), {}) }, strict)

-- The globals of all libraries. Scripts cannot reach this table.
local scope = { __newindex = reject_write }
local environment = setmetatable({}, scope)

local function load(chunk, position)
  is_loading, is_for_call, to_skip, scope.__index = true, position ~= nil, position, load_globals
  chunk()
  is_loading, scope.__index = false, globals
end

-- Returns a function without parameters. It calls the callback at `position`, or only registers all if there is none.
local function bind(chunk, position, keys, args)
  return function()
    load(chunk, position)
    if position == nil then return end
    local chosen = callback
    callback = nil
    return chosen(keys, args)
  end
end

return environment, bind
