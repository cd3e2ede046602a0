-- Builds the read-only globals of scripts, and guards the Lua functions that could escape the limits.
--
-- The globals of this file are the original functions. Scripts see only what is put into `public`. Lua code is
-- subject to the hook, so a loop in this file needs no limit of its own.

local helpers, anchors = ...

local function copy(source)
    local result = {}
    for name, value in pairs(source) do result[name] = value end
    return result
end

setfenv(1, copy(_G))
local type, select, search = type, select, helpers.search

local public = {
    _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable,
    ipairs = ipairs, rawequal = rawequal, select = select, tonumber = tonumber, tostring = tostring, type = type,
    bit = bit, cjson = cjson, cmsgpack = cmsgpack, os = os, redis = redis, struct = struct,
    coroutine = copy(coroutine), math = copy(math), string = copy(string), table = copy(table),
}

---- Arguments

local function expect(kind, value, position, name)
    if type(value) ~= kind then
        error(string.format("bad argument #%d to '%s' (%s expected, got %s)", position, name, kind, type(value)))
    end
    return value
end

local function text(value, position, name)
    return expect("string", type(value) == "number" and tostring(value) or value, position, name)
end

local function integer(value, position, name)
    return (math.modf(tonumber(value) or expect("number", value, position, name)))
end

-- One call could otherwise parse the same huge string as a number thousands of times.
local function admit(...)
    local arguments, bytes = {...}, 0
    for index = 1, select("#", ...) do
        if type(arguments[index]) == "string" then bytes = bytes + #arguments[index] end
    end
    helpers.admit_arguments(bytes)
end

local FEW = 8
function public.math.max(...) if select("#", ...) > FEW then admit(...) end return math.max(...) end
function public.math.min(...) if select("#", ...) > FEW then admit(...) end return math.min(...) end
function public.string.char(...) if select("#", ...) > FEW then admit(...) end return string.char(...) end
function public.string.format(...) if select("#", ...) > FEW then admit(...) end return string.format(...) end

---- Read-only tables

-- A read-only table is an empty proxy. This maps each proxy to its contents, which no script may get hold of.
local contents = {}
local READ_ONLY = "Attempt to modify a readonly table"

local function refuse_write() error(READ_ONLY, 2) end

-- What `getmetatable` returns for a proxy.
local false_metatable = {}

local function protect(fields, proxy)
    proxy = proxy or {}
    contents[proxy] = fields
    return setmetatable(proxy, {__index = fields, __newindex = refuse_write, __metatable = false_metatable})
end

local function writable(target)
    if contents[target] then error(READ_ONLY, 0) end
    return target
end

function public.rawset(target, ...) return rawset(writable(target), ...) end
function public.setmetatable(target, ...) return setmetatable(writable(target), ...) end
function public.rawget(source, ...) return rawget(contents[source] or source, ...) end
function public.next(source, key) return next(contents[source] or source, key) end

function public.pairs(source)
    if contents[source] then return public.next, source, nil end
    return pairs(source)
end

---- Errors

-- Returns a caught error as scripts see it, with `place` instead of a line of this file. Raises a stop again.
local function caught(problem, place)
    if type(problem) == "userdata" then anchors[#anchors + 1] = problem end
    problem = helpers.caught(problem)
    if type(problem) ~= "string" then return problem end
    local _, last = search(problem, "^sandbox:%d+: ")
    return last and (place or "") .. string.sub(problem, last + 1) or problem
end

local function checked(ok, ...)
    if ok then return true, ... end
    return false, caught((...))
end

local function finish_pcall(ok, ...)
    if ok then return true, ... end
    local problem = caught((...))
    local message = type(problem) == "table" and rawget(problem, "err")
    return false, type(message) == "string" and message or problem
end

function public.pcall(...) return finish_pcall(pcall(...)) end

-- The handler runs after the stack is unwound. Lua would call it from within the hook, where hooks are off.
local function finish_xpcall(handler, ok, ...)
    if ok then return true, ... end
    local is_handled, result = checked(pcall(handler, caught((...))))
    if is_handled then return false, result end
    return false, "error in error handling"
end

function public.xpcall(body, handler) return finish_xpcall(handler, pcall(body)) end

---- Coroutines

local function resume(...)
    -- Each coroutine counts its own instructions, so many short ones might never reach the hook.
    helpers.check()
    return checked(coroutine.resume(...))
end
public.coroutine.resume = resume

local function results_or_raise(ok, ...)
    if ok then return ... end
    error((...), 0)
end

function public.coroutine.wrap(body)
    local thread = coroutine.create(body)
    return function(...) return results_or_raise(resume(thread, ...)) end
end

---- The compiler and the collector

function public.loadstring(source, name)
    source = text(source, 1, "loadstring")
    if #source > helpers.MAX_SOURCE_BYTES then return nil, "the chunk is too long" end
    if string.byte(source) == 27 then return nil, "attempt to load a binary chunk" end
    helpers.admit_source(#source)
    -- Messages show fewer than 100 bytes of the name.
    local chunk, problem = loadstring(source, string.sub(text(name or source, 2, "loadstring"), 1, 100))
    if chunk then return chunk end
    return nil, caught(problem)
end

-- The options that change the collector's settings are ignored, because the next script would inherit them.
function public.collectgarbage(option)
    if option == nil or option == "collect" or option == "count" or option == "step" then
        helpers.check()
        return collectgarbage(option)
    end
    return 0
end

---- Tables

function public.unpack(list, first, last)
    expect("table", list, 1, "unpack")
    first = first == nil and 1 or integer(first, 2, "unpack")
    last = last == nil and #list or integer(last, 3, "unpack")
    if first > last then return end
    -- The original computes with 32 bits, and overruns the stack if they overflow. NaN also fails this test.
    if first >= -2^31 and last < 2^31 - 1 and last - first < 8000 then return unpack(list, first, last) end
    error("too many results to unpack")
end

-- Replaces each item from `first` to `last` by its neighbour. That can take a billion steps even in a small
-- table, because a position may be negative and the length of a table with holes may be huge.
local function shift(list, first, last, step)
    if getmetatable(list) == nil then
        for index = first, last, step do list[index] = list[index + step] end
    else
        for index = first, last, step do rawset(list, index, rawget(list, index + step)) end
    end
end

function public.table.insert(list, ...)
    if select("#", ...) ~= 2 then return table.insert(writable(list), ...) end
    expect("table", writable(list), 1, "insert")
    local position, value = ...
    position = integer(position, 2, "insert")
    shift(list, #list + 1, position + 1, -1)
    rawset(list, position, value)
end

function public.table.remove(list, position)
    if position == nil then return table.remove(list) end
    local length = #expect("table", list, 1, "remove")
    position = integer(position, 2, "remove")
    if position >= 1 and position <= length then
        local value = rawget(list, position)
        shift(list, position, length, 1)
        return value
    end
end

-- Wraps a callback in Lua code. A C function that only calls other C functions would never reach the hook.
local function hooked(callback)
    if type(callback) ~= "function" then return callback end
    return function(a, b) return callback(a, b) end
end

local function is_less(a, b) return a < b end

function public.table.sort(list, order) return table.sort(list, order == nil and is_less or hooked(order)) end
function public.table.foreach(source, visit) return table.foreach(contents[source] or source, hooked(visit)) end
function public.table.foreachi(list, visit) return table.foreachi(list, hooked(visit)) end

---- Patterns

function public.string.gmatch(subject, pattern)
    subject, pattern = text(subject, 1, "gmatch"), text(pattern, 2, "gmatch")
    -- In `gmatch`, a leading caret is an ordinary character.
    if string.sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end
    local from = 1
    local function advance(first, last, ...)
        if first then from = math.max(first, last) + 1 end
        return ...
    end
    return function()
        if from <= #subject + 1 then return advance(search(subject, pattern, from)) end
    end
end
public.string.gfind = public.string.gmatch

local function replacement_for(replacer, first, last, ...)
    if not first then return end
    if type(replacer) == "table" then return first, last, replacer[(...)] end
    return first, last, replacer(...)
end

function public.string.gsub(subject, pattern, replacer, most)
    if type(replacer) ~= "function" and type(replacer) ~= "table" then
        return string.gsub(subject, pattern, replacer, most)
    end
    subject, pattern = text(subject, 1, "gsub"), text(pattern, 2, "gsub")
    most = most == nil and math.huge or integer(most, 4, "gsub")
    if string.sub(pattern, 1, 1) == "^" then most = math.min(most, 1) end
    local pieces, count, copied, from = {}, 0, 0, 1
    while count < most and from <= #subject + 1 do
        local first, last, value = replacement_for(replacer, search(subject, pattern, from))
        if not first then break end
        if type(value) == "string" or type(value) == "number" then
            pieces[#pieces + 1] = string.sub(subject, copied + 1, first - 1) .. value
            copied = last
        elseif value then
            error("invalid replacement value (a " .. type(value) .. ")")
        end
        count, from = count + 1, math.max(first, last) + 1
    end
    pieces[#pieces + 1] = string.sub(subject, copied + 1)
    return table.concat(pieces), count
end

---- JSON

function cjson.new()
    local instance, settings = copy(cjson), {}
    for name, method in pairs(helpers.json) do
        instance[name] = function(...) return method(settings, ...) end
    end
    return instance
end

---- The globals

function redis.pcall(...) return redis.call(helpers.PCALL, ...) end
function redis.acl_check_cmd(...) return redis.call(helpers.ACL_CHECK, ...) end
function redis.log(...) redis.call(helpers.LOG, ...) end

local string_metatable = getmetatable("")
string_metatable.__index = public.string
for name, value in pairs(public) do
    if type(value) == "table" then public[name] = protect(value) end
end
string_metatable.__metatable = protect({__index = public.string})
protect({}, false_metatable)

for name in pairs(_G) do _G[name] = nil end
public._G, public.server = protect(public, _G), public.redis
setmetatable(public, {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
})

---- Running a script

local failed_line

-- This handler may run while hooks are off, so it must not call any code of the script.
local function note_line(problem)
    failed_line = helpers.line()
    return problem
end

local function describe(problem)
    problem = caught(problem, failed_line and "user_script:" .. failed_line .. ": ")
    if type(problem) ~= "table" then return "ERR " .. tostring(problem) end
    local message = rawget(problem, "err")
    return type(message) == "string" and message or "ERR unknown error"
end

-- Returns the script's result, or else nil, the message of its error and the line. Raises a stop.
return function(script, keys, values, call_host)
    anchors[#anchors + 1] = call_host
    public.KEYS, public.ARGV, redis.call, failed_line = keys, values, call_host, nil
    local ok, result = xpcall(script, note_line)
    public.KEYS, public.ARGV = false, false
    if ok then return result end
    return nil, describe(result), failed_line
end
