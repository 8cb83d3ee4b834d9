-- Builds the globals that scripts see. Returns a read-only view of them, and the table behind it.
--
-- Lua counts no instructions inside its C functions. Each one that could run for long is replaced
-- here, or in Rust.

local helpers = ...
local expose, replace = helpers.expose, helpers.gsub
local next_replaced, next_matched = helpers.next_replaced, helpers.gmatch
local error, next, pcall, select, tonumber, type = error, next, pcall, select, tonumber, type
local rawget, rawset, setmetatable, unpack = rawget, rawset, setmetatable, unpack
local rep, sub, concat, sort = string.rep, string.sub, table.concat, table.sort

local globals = {}
for _, name in ipairs({
  "_VERSION", "assert", "error", "getmetatable", "ipairs", "next", "pairs", "rawequal", "rawget",
  "select", "tonumber", "tostring", "type",
}) do
  globals[name] = _G[name]
end

-- Arguments

local function bad_argument(position, name, reason)
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. reason .. ")")
end

local function expect(kind, value, position, name)
  if type(value) ~= kind then
    bad_argument(position, name, kind .. " expected, got " .. type(value))
  end
  return value
end

local function to_string(value, position, name)
  return type(value) == "number" and value .. "" or expect("string", value, position, name)
end

-- Refuses what would overflow an `int` of C.
local function to_integer(value, position, name)
  local number = tonumber(value) or expect("number", value, position, name)
  if not (number > -2 ^ 31 and number < 2 ^ 31) then
    bad_argument(position, name, "number out of range")
  end
  return number - number % (number < 0 and -1 or 1)
end

-- Read-only tables. A view is an empty table that reads from another one.

local READ_ONLY = "Attempt to modify a readonly table"
local is_view = {}

local function refuse_write()
  error(READ_ONLY, 2)
end

local function create_view(contents, shown_metatable)
  local view = {}
  is_view[view] = true
  return setmetatable(view, {
    __index = contents,
    __newindex = refuse_write,
    __metatable = shown_metatable or view,
  })
end

local function writable(value, name)
  if is_view[value] then
    error(READ_ONLY)
  end
  return expect("table", value, 1, name)
end

function globals.rawset(target, ...)
  return rawset(writable(target, "rawset"), ...)
end

function globals.setmetatable(target, ...)
  return setmetatable(writable(target, "setmetatable"), ...)
end

-- Protected calls. `expose` raises the error of a limit again.

local function finish_pcall(has_returned, ...)
  if has_returned then
    return true, ...
  end
  return false, expose((...), false)
end

function globals.pcall(...)
  return finish_pcall(pcall(...))
end

-- Lua's own `xpcall` would run the handler for the error of a limit without counting instructions.
local function finish_xpcall(handler, has_returned, ...)
  if has_returned then
    return true, ...
  end
  local is_handled, result = finish_pcall(pcall(handler, expose((...), true)))
  if is_handled then
    return false, result
  end
  return false, "error in error handling"
end

function globals.xpcall(body, handler)
  return finish_xpcall(handler, pcall(body))
end

-- Tables. A table with 30 keys can have a length of 2^29, so loops up to it are in Lua.

function globals.unpack(list, first, last)
  expect("table", list, 1, "unpack")
  first = first == nil and 1 or to_integer(first, 2, "unpack")
  last = last == nil and #list or to_integer(last, 3, "unpack")
  if last - first >= helpers.max_results then
    error("too many results to unpack")
  end
  return unpack(list, first, last)
end

function table.insert(list, ...)
  local last, count = #writable(list, "insert"), select("#", ...)
  if count == 1 then
    rawset(list, last + 1, (...))
  elseif count == 2 then
    local position, value = ...
    position = to_integer(position, 2, "insert")
    for index = last, position, -1 do
      rawset(list, index + 1, rawget(list, index))
    end
    rawset(list, position, value)
  else
    error("wrong number of arguments to 'insert'")
  end
end

function table.remove(list, position)
  local last = #writable(list, "remove")
  position = position == nil and last or to_integer(position, 2, "remove")
  if position >= 1 and position <= last then
    local removed = rawget(list, position)
    for index = position, last do
      rawset(list, index, rawget(list, index + 1))
    end
    return removed
  end
end

local function is_less(left, right)
  return left < right
end

function table.sort(list, comes_first)
  local compare = comes_first == nil and is_less or expect("function", comes_first, 2, "sort")
  sort(writable(list, "sort"), function(left, right)
    return compare(left, right)
  end)
end

function table.foreach(entries, visit)
  for key, value in next, expect("table", entries, 1, "foreach") do
    local result = visit(key, value)
    if result ~= nil then
      return result
    end
  end
end

function table.foreachi(list, visit)
  for index = 1, #expect("table", list, 1, "foreachi") do
    local result = visit(index, rawget(list, index))
    if result ~= nil then
      return result
    end
  end
end

-- Strings. The searches return the offsets of a match's start and end, then its captures.

string.dump = nil
string.gfind = nil

function string.rep(text, count)
  count = to_integer(count, 2, "rep")
  return text == "" and "" or rep(text, count)
end

function string.gmatch(subject, pattern)
  subject, pattern = to_string(subject, 1, "gmatch"), to_string(pattern, 2, "gmatch")
  local offset = 0
  local function advance(start, stop, ...)
    if start then
      offset = stop > start and stop or stop + 1
      return ...
    end
  end
  return function()
    return advance(next_matched(subject, pattern, offset))
  end
end

local function look_up(replacements, start, stop, ...)
  if not start then
    return nil
  elseif type(replacements) == "table" then
    return start, stop, replacements[(...)]
  end
  return start, stop, (replacements(...))
end

-- Pieces are joined in groups, because a slot of a table is larger than most pieces.
local PIECES_PER_GROUP = 1024

function string.gsub(subject, pattern, replacements, max_count)
  if type(replacements) ~= "table" and type(replacements) ~= "function" then
    return replace(subject, pattern, replacements, max_count)
  end
  subject, pattern = to_string(subject, 1, "gsub"), to_string(pattern, 2, "gsub")
  max_count = max_count == nil and #subject + 1 or to_integer(max_count, 4, "gsub")
  local groups, pieces, count, copied, offset = {}, {}, 0, 0, 0
  while count < max_count do
    local start, stop, value = look_up(replacements, next_replaced(subject, pattern, offset))
    if not start then
      break
    elseif type(value) == "string" or type(value) == "number" then
      pieces[#pieces + 1] = sub(subject, copied + 1, start) .. value
      copied = stop
    elseif value then
      error("invalid replacement value (a " .. type(value) .. ")")
    end
    if #pieces == PIECES_PER_GROUP then
      groups[#groups + 1], pieces = concat(pieces), {}
    end
    count, offset = count + 1, stop > start and stop or stop + 1
  end
  return concat(groups) .. concat(pieces) .. sub(subject, copied + 1), count
end

-- The environment

local no_metatable = create_view({})
local libraries = { "bit", "cjson", "cmsgpack", "math", "redis", "string", "struct", "table" }
for _, name in ipairs(libraries) do
  globals[name] = create_view(_G[name], no_metatable)
end
globals.server = globals.redis
globals._G = create_view(globals, no_metatable)
getmetatable("").__metatable = create_view({ __index = globals.string }, no_metatable)

setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
})
return globals._G, globals
