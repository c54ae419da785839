-- Runs the top level of a function library, in an environment that has only `redis.register_function` and logging.
--
-- No call may see what an earlier one did, which may have been aborted or have run on another thread or node. Each
-- function therefore gets its callback from a run of its own, and later calls restore a checkpoint of that callback.
-- If that is impossible or would take longer, every call runs the top level again.

local globals, register, callback_of, record, restore, seal, reject_write, reject_unknown, setmetatable = ...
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
local sealed_api = seal(setmetatable(api, strict), {})
local load_globals = setmetatable({ redis = sealed_api, server = sealed_api }, strict)

-- The globals of all libraries. Scripts cannot reach this table.
local scope = { __newindex = reject_write }
local environment = setmetatable({}, scope)

local function load(chunk, position)
  is_loading, is_for_call, to_skip, scope.__index = true, position ~= nil, position, load_globals
  chunk()
end

-- All checkpoints are dropped when they exceed this size.
local CHECKPOINTS_MAX_BYTES = 2 * 1024 * 1024
-- Restoring this many values takes about as long as registering a function.
local ITEMS_PER_FUNCTION = 2

-- By chunk and position. `false` marks a function that runs the top level for every call.
local weak_keys = { __mode = "k" }
local checkpoints, checkpoint_bytes = setmetatable({}, weak_keys), 0

local function new_checkpoint(chosen, functions)
  local constants = { [load_globals.redis] = true, [api.log] = true, [api.register_function] = true }
  local checkpoint, bytes = record(chosen, (8 + functions) * ITEMS_PER_FUNCTION, constants)
  if not checkpoint or bytes > CHECKPOINTS_MAX_BYTES / 4 then return false end
  checkpoint_bytes = checkpoint_bytes + bytes
  if checkpoint_bytes > CHECKPOINTS_MAX_BYTES then checkpoints, checkpoint_bytes = setmetatable({}, weak_keys), 0 end
  return checkpoint
end

local function fresh_callback(chunk, position)
  local known = checkpoints[chunk] or {}
  checkpoints[chunk] = known
  local chosen = known[position] and restore(known[position])
  if chosen then return chosen end
  load(chunk, position)
  chosen, callback = callback, nil
  known[position] = known[position] == nil and new_checkpoint(chosen, position - to_skip)
  return chosen
end

-- Calls the callback at `position`, or only registers all if there is none.
local function run(chunk, position, keys, args)
  if position == nil then return load(chunk) end
  local chosen = fresh_callback(chunk, position)
  is_loading, scope.__index = false, globals
  return chosen(keys, args)
end

return environment, run
