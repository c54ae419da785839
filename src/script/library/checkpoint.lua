-- Records all mutable state that a callback can reach, so that each call can start from the same state.

local upvalue = ...
local getmetatable, rawequal, type = getmetatable, rawequal, type
-- The original, which ignores views.
local next = pairs({})

-- An estimate of the memory that one upvalue or field keeps alive, besides strings.
local ITEM_BYTES = 256

-- Returns a checkpoint and its size, or nothing if the callback reaches more than `items_max` upvalues and fields. The
-- keys of `seen` are values that no script can change.
local function record(callback, items_max, seen)
  local pending, upvalues, tables, items, bytes = {}, {}, {}, 0, 0
  local function reach(value)
    local kind = type(value)
    if kind == "string" then
      bytes = bytes + #value
    elseif (kind == "function" or kind == "table") and not seen[value] then
      seen[value], pending[#pending + 1] = true, value
    end
  end
  reach(callback)
  while #pending > 0 do
    local owner = pending[#pending]
    pending[#pending] = nil
    if type(owner) == "table" then
      local fields = {}
      tables[owner] = fields
      for key, value in next, owner do
        items, fields[#fields + 1] = items + 1, { key, value }
        if items > items_max then return end
        reach(key)
        reach(value)
      end
    else
      for number = 1, items_max + 1 do
        local exists, value = upvalue(owner, number)
        if not exists then break end
        items, upvalues[#upvalues + 1] = items + 1, { owner, number, value }
        if items > items_max then return end
        reach(value)
      end
    end
  end
  return { callback = callback, upvalues = upvalues, tables = tables }, bytes + (items + 1) * ITEM_BYTES
end

local function is_unchanged(subject, fields)
  local count = 0
  for key, value in next, subject do
    count = count + 1
    local field = fields[count]
    if not (field and rawequal(key, field[1]) and rawequal(value, field[2])) then return false end
    -- Zero equals negative zero.
    if value == 0 and 1 / value ~= 1 / field[2] then return false end
  end
  return count == #fields and getmetatable(subject) == nil
end

-- Returns the callback with its recorded upvalues, or nothing if a call has changed one of its tables.
local function restore(checkpoint)
  for subject, fields in next, checkpoint.tables do
    if not is_unchanged(subject, fields) then return end
  end
  local upvalues = checkpoint.upvalues
  for index = 1, #upvalues do
    local saved = upvalues[index]
    upvalue(saved[1], saved[2], saved[3])
  end
  return checkpoint.callback
end

return record, restore
