-- Random inputs for the library functions. Both servers draw the same numbers from the same seed.

math.randomseed(ARGV[1])

local function pick(choices)
  return choices[math.random(#choices)]
end

local function join(most, choices)
  local joined = ""
  for _ = 1, math.random(0, most) do joined = joined .. pick(choices) end
  return joined
end

local function text()
  return join(10, { "a", "a", "b", "A", "1", " ", "(", ")", "]", "-", "^", "\0", "\v", "\n", '"', "\200" })
end

local function pattern()
  return join(5, {
    "a", "b", ".", ".", "*", "+", "-", "?", "^", "$", "(", ")", "()", "(.)", "(a*)", "[", "]", "[^", "[a-b]", "[^%s]",
    "%", "%a", "%W", "%p", "%c", "%z", "%1", "%b()", "%baa", "%f", "%f[%w]", "\0",
  })
end

local function layout()
  return join(5, { "<", ">", "!", "!2", "b", "B", "h", "i", "i3", "I5", "I9", "l", "f", "d", "x", "c2", "Bc0", "s" })
end

local function number()
  return pick({ 1, -1, 0.1, 1e-9 }) * (2 ^ math.random(0, 62) + math.random(-1, 1))
end

local function value(depth)
  if depth == 0 or math.random(3) == 1 then
    return pick({ number(), number(), text(), text():rep(30), true, false, cjson.null, 1 / 0 })
  end
  local result = {}
  for index = 1, math.random(0, 3) do result[pick({ index, index, index, 12, "a", "b", 0.5 })] = value(depth - 1) end
  return result
end

local function show(subject)
  local kind = type(subject)
  if kind == "string" then return ("%q"):format(subject) end
  if kind == "number" then return ("%.17g"):format(subject) end
  if kind == "function" then return kind end
  if kind ~= "table" then return tostring(subject) end
  local entries = {}
  for key, element in pairs(subject) do entries[#entries + 1] = show(key) .. "=" .. show(element) end
  return "{" .. table.concat(entries, " ") .. "}"
end

-- `draw` returns a function and its arguments. Describes the arguments and results of 50 such calls.
local function generate(draw)
  local lines = {}
  for index = 1, 50 do
    local call = { draw() }
    lines[index] = show(call) .. " -> " .. show({ pcall(unpack(call)) })
  end
  return lines
end
