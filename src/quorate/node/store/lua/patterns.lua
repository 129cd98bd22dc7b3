-- string.find, match, gmatch and gsub. The matcher in C can backtrack for years and overflow the C stack. Here the
-- backtracking is in Lua, where it is counted; C only matches runs of a single character class.
--
-- Source: Lua 5.1 reference manual, section 5.4.1.
local strings, concat, charge, integer, text = ...
local find, sub, byte, slice = string.find, string.sub, string.byte, strings.sub
local CLASS_BYTES_MAX, CAPTURE_COUNT_MAX = 256, 32

-- Returns the character class at a position as a pattern, and the position after it.
local function class_at(pattern, at)
  local first, last = sub(pattern, at, at), at
  if first == "%" then
    last = at + 1
  elseif first == "[" then
    last = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
    repeat
      last = last + (sub(pattern, last, last) == "%" and 2 or 1)
    until last > #pattern or sub(pattern, last, last) == "]"
  elseif first ~= "." and find(first, "%p") then
    return "%" .. first, at + 1
  end
  if last > #pattern or last - at > CLASS_BYTES_MAX then error("malformed pattern", 0) end
  return sub(pattern, at, last), last + 1
end

local function parse(pattern, may_anchor)
  pattern = slice(text(pattern), 1)
  pattern = sub(pattern, 1, (find(pattern, "%z") or 0) - 1)
  local items, open = {captures = {}, is_anchored = may_anchor and sub(pattern, 1, 1) == "^"}, {}
  local at = items.is_anchored and 2 or 1
  while at <= #pattern do
    local one, two, item = sub(pattern, at, at), sub(pattern, at, at + 1), {}
    if one == "(" then
      if #items.captures == CAPTURE_COUNT_MAX then error("too many captures", 0) end
      item.opens, at = {is_position = two == "()"}, at + 1
      items.captures[#items.captures + 1], open[#open + 1] = item.opens, item.opens
    elseif one == ")" then
      item.closes, at = table.remove(open) or error("invalid pattern capture", 0), at + 1
      item.closes.is_closed = true
    elseif two == "$" then
      item.test, at = "^$", at + 1
    elseif two == "%b" then
      item.test, item.balances, at = "^" .. sub(pattern, at, at + 3), byte(pattern, at + 2), at + 4
    elseif two == "%f" then
      item.test, at = class_at(pattern, at + 2)
      item.test = "^%f" .. item.test
    elseif find(two, "^%%%d") then
      item.repeats, at = items.captures[byte(two, 2) - 48], at + 2
      if not (item.repeats and item.repeats.is_closed) then error("invalid capture index", 0) end
    else
      item.class, at = class_at(pattern, at)
      local suffix = string.match(pattern, "^[*+?-]", at)
      item.test = "^" .. item.class .. (suffix ~= "-" and suffix or "")
      item.suffix, at = suffix, suffix and at + 1 or at
    end
    items[#items + 1] = item
  end
  if #open > 0 then error("unfinished capture", 0) end
  return items
end

-- Returns the position after a match of the items from `index` on, or nil.
local function match(subject, at, items, index)
  for i = index, #items do
    local item = items[i]
    if item.suffix == "-" then
      repeat
        local stop = match(subject, at, items, i + 1)
        if stop then return stop end
        at = at + 1
      until not find(subject, item.test, at - 1)
      return nil
    elseif item.test then
      local _, last = find(subject, item.test, at)
      if item.balances and item.balances == byte(subject, at) then charge((last or #subject) - at) end
      if not last then return nil end
      if item.suffix then
        charge((last + 1 - at) * #item.test / 8)
        for rest = last + 1, item.suffix == "+" and at + 1 or at, -1 do
          local stop = match(subject, rest, items, i + 1)
          if stop then return stop end
        end
        return nil
      end
      at = last + 1
    elseif item.opens then
      item.opens.first = at
    elseif item.closes then
      item.closes.last = at - 1
    else
      local earlier = slice(subject, item.repeats.first, item.repeats.last)
      if item.repeats.is_position or slice(subject, at, at + #earlier - 1) ~= earlier then return nil end
      at = at + #earlier
    end
  end
  return at
end

-- Returns the bounds and the captures of the first match from a position on. Without captures, the match is one.
local function search(subject, from, items)
  for first = from, items.is_anchored and from or #subject + 1 do
    local stop = match(subject, first, items, 1)
    if stop then
      local found = {#items.captures == 0 and slice(subject, first, stop - 1)}
      for i, capture in ipairs(items.captures) do
        found[i] = capture.is_position and capture.first or slice(subject, capture.first, capture.last)
      end
      return first, stop - 1, found
    end
  end
end

local function start(subject, from)
  from = integer(from, 1)
  return math.max(1, math.min(from < 0 and #subject + from + 1 or from, #subject + 1))
end

function strings.find(subject, pattern, from, is_plain)
  subject, pattern, from = text(subject), text(pattern), start(text(subject), from)
  charge(#pattern)
  if is_plain or not find(pattern, "[%^$*+?.(%[%%-]") then
    charge((#subject + 1 - from) * math.floor(#pattern / 256))
    local first, last = find(subject, pattern, from, true)
    charge(((first or #subject + 1) - from) / 4)
    if first then return first, last end
    return nil
  end
  local items = parse(pattern, true)
  local first, last, found = search(subject, from, items)
  if first then return first, last, unpack(found, 1, #items.captures) end
  return nil
end

function strings.match(subject, pattern, from)
  local first, _, found = search(text(subject), start(text(subject), from), parse(pattern, true))
  if first then return unpack(found) end
  return nil
end

function strings.gmatch(subject, pattern)
  local from, items = 1, parse(pattern, false)
  return function()
    local first, last, found = search(text(subject), from, items)
    if not first then return end
    from = math.max(first, last) + 1
    return unpack(found)
  end
end

local function replace(replacement, whole, found)
  if type(replacement) == "function" then return replacement(unpack(found)) or whole end
  if type(replacement) == "table" then return replacement[found[1]] or whole end
  charge(#text(replacement))
  found[0] = whole
  return (string.gsub(replacement, "%%(.)", function(mark)
    local piece = tonumber(mark) and text(found[tonumber(mark)] or error("invalid capture index", 0)) or mark
    return charge(#piece) and piece
  end))
end

function strings.gsub(subject, pattern, replacement, count_max)
  subject, count_max = text(subject), integer(count_max, 2 ^ 30)
  local items, pieces, from, copied, count = parse(pattern, true), {}, 1, 0, 0
  while count < count_max and not (items.is_anchored and count > 0) do
    local first, last, found = search(subject, from, items)
    if not first then break end
    pieces[#pieces + 1] = slice(subject, copied + 1, first - 1)
    pieces[#pieces + 1] = replace(replacement, slice(subject, first, last), found)
    from, copied, count = math.max(first, last) + 1, last, count + 1
  end
  pieces[#pieces + 1] = slice(subject, copied + 1)
  return concat(pieces), count
end
