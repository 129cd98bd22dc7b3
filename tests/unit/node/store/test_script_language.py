"""A translated script returns what Lua 5.1 returns, errors included."""

import random

import pytest
from lupa import lua51

from tests.searches import search
from tests.unit.node.store.test_scripts import script

SHOW = """local function show(...) local out = {}
  for i = 1, select('#', ...) do local v = select(i, ...)
    if type(v) == 'table' then local parts = {} for k, x in pairs(v) do parts[#parts + 1] = show(k, x) end
      out[i] = '{' .. table.concat(parts, ';') .. '}'
    else out[i] = type(v) == 'function' and 'f' or v ~= v and 'nan' or type(v):sub(1, 1) .. tostring(v) end
  end return table.concat(out, ',') end """

PROGRAMS = r"""
return 1 + 2 * 3 ^ 2 ^ 0.5, -2 ^ 2, 2 ^ -1, 7 % -3, -7 % 3, 5.5 % 2, 1 / 0, -1 / 0, 0 / 0, 1 % 0, 1 % (1 / 0), (-8) ^ 0.5, 0 ^ -1
return '10' + 5, '0x10' * 1, ' 1e1 ' - 1, 10 .. 20, 1e15, 1e14, 0.1, 0xff, 3e-2, .5, 1e999, 0x1p99999999999, -'2', 2 ^ 1e9, (-2) ^ 1025
return 1 == true, 0 == false, '1' == 1, nil == false, nil ~= nil, {} == {}, 'a' < 'b', 'a' <= 'a', 2 > 1, not 0, not nil
return nil and 1, false or nil, 1 and 2 or 3, nil and 1 or 3, false == false and 'x', 1 < 2 == true, not 1 == 2
return 'a\n\065\\\"\q\0z', "it's", [==[a]]b]==], #'\255' --[[ comment ]] -- comment
local t = {[true] = 1, [1] = 2, [0] = 3, [false] = 4, ['1'] = 5, [1.5] = 6} return t[true], t[1], t[-0], t[false], t['1'], t[1.5]
local k = {} local t = {[k] = 1, [type] = 2} return t[k], t[type], t[{}]
local fs = {} for i = 1, 3 do local j = i fs[i] = function() j = j + 10 return i, j end end fs[1]() return fs[1](), fs[2]()
local fs, i = {}, 0 repeat local j = i i = i + 1 fs[i] = function() return j end until j == 2 return fs[1](), fs[3]()
local x = 1 local function a() return function() x = x + 1 return x end end return x, a()(), x, a()()
local function f(n) if n < 2 then return n end return f(n - 1) + f(n - 2) end return f(10)
local function f(a) local function g() a = a .. '!' end g() return a end return f('x')
local a, b, c = 1, 2 a, b = b, a local t, i = {}, 1 i, t[i] = i + 1, 20 return a, b, c, t, i
local x = 1 do local x = x + 1 x = 5 end local x = x return x
local function f(...) return select('#', ...), ... end return f(), f(nil, nil), (f(1)), {f(1, 2)}, {f(1, 2), 9}, select(-1, 1, 2)
local function f(...) return arg.n, arg[2] end return f(4, 5, 6)
local function f(...) local a, b = ... return b, {..., 'x'}, #{...} end return f(1, nil, 3)
local t = {} for i = 10, 1, -4 do t[#t + 1] = i i = 'x' end for i = '1', 2, 0.5 do t[#t + 1] = i end for i = 1, 0 do t = nil end return t
local t = {} for i = 1, 5 do if i == 1 then t[i] = 'a' elseif i == 2 then elseif i == 4 then break else t[2] = i end end return t
local n = 0 while true do n = n + 1 if n > 3 then break end end do return n end
local o = {n = 1, a = {}} function o:add(k) self.n = self.n + k return self end function o.a.b(x) return x end return o:add(2):add(3).n, o.a.b'x', o.a.b{1}
return {id = 1, name = 'x', queue = 'q', eta = 5, retries = 0, 10, 20}
local t = {[2] = 'b', x = 1, [1] = 'a'} t[1] = 'c' return t, #t, table.concat(t), unpack(t)
local t, u = {[1] = 'b', [2] = 'a'}, {[1] = 1, [2] = 2} table.sort(t) u[#u + 1] = 3 return table.remove(t), #t, unpack(u)
local t = {} for i = 1, 200 do t['key' .. i] = i end return t
local t = {1, 2, 3, a = 1, b = 2, c = 3} for k in pairs(t) do t[k] = nil end return next(t), #t
local t = {} t[3] = 3 t[2] = 2 t[1] = 1 return #t, #{1, nil, 3}, #{1, nil, 3, nil}, #{nil}, table.maxn({1, [9] = 1}), unpack({1, nil, 3})
local t = {} for i, v in ipairs({1, 2, nil, 4}) do t[i] = v end return t, unpack({1, 2}, 0, 3)
local t = {1, 2, 3} table.insert(t, 4) table.insert(t, 1, 0) table.insert(t, 6, 9) return table.remove(t), table.remove(t, 1), t, table.remove({})
return table.concat({1, 'a', 2.5}, ', '), table.concat({}, 'x'), table.concat({1, 2, 3}, '', 2, 3), table.getn({1, 2})
local t, u = {3, 1, 2}, {'b', 'B', 'a'} table.sort(t) table.sort(u) return t, u
local t = {} for i = 1, 40 do t[i] = {i % 3, i} end table.sort(t, function(a, b) return a[1] > b[1] end) return t
return (pcall(table.sort, {1, 'a', 2})), (pcall(table.sort, {1, 2, 3, 4, 5}, function() return true end)), pcall(table.sort, {1, 2}, function() error(true) end)
local m = {__add = function(a, b) return 1 end, __concat = function(a, b) return 'c' end, __unm = function() return 2 end, __call = function(_, a) return a, 3 end} local t = setmetatable({}, m) return t + 1, 1 + t, 'a' .. 'b' .. t, -t, t(4)
local m = {__eq = function() return 1 end, __lt = function() return nil end, __tostring = function() return 's' end} local a, b = setmetatable({}, m), setmetatable({}, m) return a == b, a ~= b, a < b, a <= b, tostring(a), rawequal(a, b)
local log = {} local t = setmetatable({a = 1}, {__index = setmetatable({b = 2}, {__index = function(_, k) return k end}), __newindex = log}) t.a, t.z = 5, 6 return t.a, t.b, t.c, rawget(t, 'z'), log
local t = setmetatable({}, {__metatable = 1}) return getmetatable(t), (pcall(setmetatable, t, {})), getmetatable({})
return pcall(error), pcall(error, {1}), select(2, pcall(function() error('x') end)), pcall(function() error('x', 0) end)
return xpcall(function() error('x', 0) end, function(e) return e .. '!' end), assert(1, 2)
local x return x.y
local t = {} return t.a.b
local t = {} t.f()
local t = {} t:m()
local t = {} return t + 1
local s = 'a' return 1 + s
local x return 'a' .. x
return 1 < 'a'
return {} < {}
local x = true return #x
local t = {} t[nil] = 1
for i = 1, {} do end
return tonumber('0x1p4'), tonumber('1e'), tonumber(''), tonumber('1_0'), tonumber(' 5 '), tonumber('ff', 16), tonumber('z', 36), tonumber('8', 8), tonumber(nil), tonumber('5.')
return math.floor(-0.5), math.ceil(-0.5), math.floor(1e300), math.max(1, 3, '2'), math.min(2, 1), math.fmod(-5, 3), math.fmod(1, 0), math.log(0), math.sqrt(-1), math.exp(1e3), math.ldexp(1, 4), math.modf(-1.5)
return ('abc'):sub(-2), ('abc'):sub(0, 9), ('abc'):sub(2, -9), ('abc'):sub(3, 2), ('ab'):rep(2), ('aB'):upper(), ('ab'):reverse(), string.len(12), string.char(65, 0), ('abc'):byte(1, -1)
return string.format('%d|%5s|%-5s|%.2s|%05.1f|%x|%X|%o|%c|%e|%g|%q|%%|%i|%+d|%.0f|%5.3d', 3.9, 'a', 'b', 'xyz', 2.55, -1, 255, 8, 65, 1234.5, 1e20, 'a"\n\0', -2, 2, 2^53, 7)
return string.format('%s %s %f %5.1f', 1, 1.5, 1 / 0, -1 / 0), (pcall(string.format, '%d')), (pcall(string.format, '%y', 1))
return ('a.b'):find('.', 1, true), ('abc'):find('', 9), ('abc'):find('(b)()'), ('k=v'):match('^(%w+)=(.*)$'), ('abc'):gsub('', '-')
return ('x(a(b))y'):match('%b()'), ('THE (quick) fox'):gsub('%f[%a]%a+', string.lower), ('a-c'):match('[a%-c-e]+'), ('abc'):gsub('%w', {a = 1, b = false})
""".strip().splitlines()


def results(driven, program):
    source = f"{SHOW} return show(pcall(function(...) {program}\nend))"
    load = lua51.LuaRuntime(encoding=None).eval(
        "function(source) return assert(loadstring(source, '@user_script')) end"
    )
    return driven.send(script(source)), load(source.encode())()


@pytest.mark.parametrize("program", PROGRAMS, ids=range(len(PROGRAMS)))
def test_a_program_returns_what_lua_returns(driven, program):
    ours, theirs = results(driven, program)
    assert ours == theirs


def test_errors_name_their_line(driven):
    program = "local s = [[\r\na\nb]]\nlocal function f()\n error(s, 2)\nend\n--[[\n]]\nf()"
    ours, theirs = results(driven, program)
    assert ours == theirs == b"bfalse,suser_script:14: a\nb"


def test_long_chains_need_no_nesting(driven):
    branches = " ".join(f"elseif x == {number} then x = -x" for number in range(300))
    ours, theirs = results(driven, f"local x = 0 {'+ 1 ' * 250} if nil then {branches} end return {'nil or ' * 250} x")
    assert ours == theirs == b"btrue,n-250"


def expression(rng, depth):
    one = rng.choice
    if depth == 0:
        return one(["a", "b", "c", "1", "2", "0", "-3", "0.5", "#t", "(t[a] or 4)", "(t.x or 5)"])
    left, right, third = (expression(rng, depth - 1) for _ in range(3))
    return one(
        [
            f"{left} {one('+-*')} {right}",
            f"({left}) % 7",
            f"({left} {one(['<', '<=', '>', '==', '~='])} {right} and {third} or {left})",
            f"(not (t[{left}] {one(['and', 'or'])} t.y) and {right} or {third})",
            f"(function(b, ...) return {left}, ... end)({right}, {third})",
            f"#({left} .. '')",
        ]
    ).replace("--", "- -")


def block(rng, depth):
    def statement():
        name, other, first, second = *rng.sample("abc", 2), expression(rng, 1), expression(rng, rng.randrange(3))
        simple = [
            f"local {name} = {first}",
            f"{name}, {other} = {first}, {name}",
            f"t.{rng.choice('xy')} = {second}",
            f"table.insert(t, ({first}))",
            "table.remove(t, 1)",
            f"fs[#fs + 1] = function() {name} = {name} + 1 return {first} end",
            f"if #fs > 0 then {name} = fs[#fs]() end",
        ]
        if depth == 0 or rng.random() < 0.5:
            return rng.choice(simple)
        body = block(rng, depth - 1)
        return rng.choice(
            [
                f"if {first} > 1 then {body} elseif {second} > 1 then {block(rng, 0)} else {block(rng, 0)} end",
                f"for {name} = 1, 3 do {body} if {second} > 5 then break end end",
                f"for {name}, {other} in ipairs({{{first}, {second}}}) do {body} end",
                f"do local n = 0 repeat n = n + 1 {body} until n > 1 or {first} > 3 end",
            ]
        )

    return "; ".join(statement() for _ in range(3))


@pytest.mark.parametrize("seed", search(range(100), quick_count=2))
def test_random_programs_return_what_lua_returns(driven, seed):
    rng = random.Random(seed)
    for _ in range(10):
        program = f"local a, b, c, t, fs = 1, 2, 3, {{}}, {{}} {block(rng, 2)} {block(rng, 1)} "
        program += "for i, f in ipairs(fs) do fs[i] = f() end return a, b, c, t.x, t.y, fs, unpack(t)"
        ours, theirs = results(driven, program)
        assert ours == theirs, program


FUNCTIONS = """assert error getmetatable ipairs next pairs pcall rawequal rawget rawset select setmetatable tonumber tostring
    type unpack xpcall string.byte string.char string.find string.format string.gmatch string.gsub string.match string.rep
    string.sub table.concat table.insert table.maxn table.remove table.sort math.atan2 math.ceil math.cosh math.fmod
    math.frexp math.ldexp math.log math.max math.modf math.pow math.random math.randomseed math.sin bit.tohex cjson.decode
    cjson.encode cmsgpack.pack cmsgpack.unpack struct.pack struct.unpack redis.call redis.error_reply redis.set_repl"""
VALUES = r"""nil true 0 1 2 -1 16 0.5 0/0 1/0 -1e308 2^31-1 '' 'a' '1' '#' '%' '[' '[^' '[%' '(' '%b' '%f' '%1' '[a-' '(a*)%1'
    '()' '%d%s' '%#5.o' '%.f%c' '%-+5.3x%q' '\0' '\255' '0x' '-0x' '\129\144\1' 'get' {} {1,nil,3,nil} {3,'a',2} {[true]=1,[{}]=2}
    {map={[{}]=type}} {set={[true]=1}} {err=1} {double=0/0} _G string cjson.null type error next"""


@pytest.mark.parametrize("seed", search(range(100), quick_count=1))
def test_no_argument_raises_an_exception_in_the_store(driven, seed):
    """It would stop every replica."""
    source = f"""math.randomseed({seed} * 100 + ARGV[1])
        local functions = {{{",".join(FUNCTIONS.split())}, function(a, b) return a % b, a ^ b, -a, a .. b end,
            function(a, b, c) a[b] = c return a[c], #a, a < b end}}
        local function any() return (select(math.random({len(VALUES.split())}), {",".join(VALUES.split())})) end
        local f = functions[tonumber(ARGV[1])]
        -- As in Redis, `pcall(error, _G)` fails itself, because it looks for the field `err`.
        for i = 1, 60 do pcall(pcall, f, unpack({{any(), any(), any(), any()}}, 1, math.random(4))) end
        return any()"""
    for number in range(1, len(FUNCTIONS.split()) + 3):
        assert "user_script" not in str(driven.send(script(source, str(number))))
