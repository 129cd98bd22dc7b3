"""Random Lua scripts of several kinds. `test_generated_scripts.py` has a digest of them, so add kinds but change none."""

# Shows values exactly. Of an error it shows only that there was one, and of NaN no sign.
PRELUDE = """local function show(...) local out = ''
  for i = 1, select('#', ...) do local v = select(i, ...)
    if type(v) == 'table' then out = out .. '{' .. #v .. ':' for k, x in pairs(v) do out = out .. show(k, x) end
    elseif type(v) == 'number' then out = out .. (v ~= v and 'nan' or ('%.17g'):format(v))
    else out = out .. (type(v) == 'string' and '"' .. v or type(v) == 'boolean' and tostring(v) or type(v)) end
    out = out .. ' '
  end return out end
local function checked(ok, ...) return ok and show(...) or 'error' end
local function try(f, ...) return checked(pcall(f, ...)) end
"""
NUMBERS = [
    "0",
    "-0",
    "1",
    "2",
    "3",
    "-1",
    "-3",
    "7",
    "16",
    "255",
    "0.5",
    "-2.5",
    "1e15",
    "1e100",
    "2^31",
    "2^32+2",
    "-2^31-9e8",
    "2^53",
    "2^63",
    "2^64",
    "1/0",
    "-1/0",
    "0.1",
    "'2'",
    "'0x10'",
]
STRINGS = [
    r"''",
    r"'a'",
    r"'abc'",
    r"'a,b\0c'",
    r"'10'",
    r"'\0321e1\n'",
    r"'#x'",
    r"'%'",
    r"'%1'",
    r"'.'",
    r"'(a)(b?)'",
    r"'%a+'",
    r"'^a'",
    r"""'\255/"'""",
    r"'-1'",
    r"'1\0'",
    r"'inf'",
]
TABLES = [
    "{}",
    "{1,2,3}",
    "{3,'a'}",
    "{1,nil,3}",
    "{a=1,b={2}}",
    "{[2]=1,[1]=2}",
    "{[20]=1}",
    "{[1.5]=1}",
    "{[true]=1}",
    "{type}",
    "{{{}}}",
]
POOLS = {"n": NUMBERS, "s": STRINGS, "t": TABLES, "i": ["0", "1", "2", "3", "-1", "5", "2.9", "2^32+1", "nil"]}
POOLS["a"] = [*NUMBERS[:6], *STRINGS, *TABLES, "nil", "true", "false", "cjson.null", "type"]
# Each function with the kinds of its arguments.
FUNCTIONS = [
    "assert:aa",
    "next:ta",
    "rawequal:aa",
    "rawget:ta",
    "rawset:taa",
    "select:aaa",
    "setmetatable:ta",
    "tonumber:a",
    "tonumber:sn",
    "type:a",
    "unpack:tii",
    "string.byte:snn",
    "string.char:nn",
    "string.find:ssna",
    "string.gsub:sssi",
    "string.gsub:sst",
    "string.match:ssn",
    "string.len:a",
    "string.rep:si",
    "string.sub:snn",
    "string.upper:s",
    "string.reverse:n",
    "table.concat:tsii",
    "table.maxn:t",
    "table.remove:tn",
    "table.getn:t",
    "table.foreach:ta",
    "table.foreachi:ta",
    "math.abs:n",
    "math.atan2:nn",
    "math.ceil:n",
    "math.floor:n",
    "math.fmod:nn",
    "math.frexp:n",
    "math.exp:n",
    "math.ldexp:nn",
    "math.log:n",
    "math.log10:n",
    "math.max:nnn",
    "math.min:nn",
    "math.modf:n",
    "math.pow:nn",
    "math.sqrt:n",
    "math.sinh:n",
    "math.deg:n",
    "math.random:nn",
    "math.random:n",
    "bit.tobit:n",
    "bit.band:nnn",
    "bit.bxor:nn",
    "bit.lshift:nn",
    "bit.arshift:nn",
    "bit.ror:nn",
    "bit.bswap:n",
    "bit.tohex:ni",
    "cjson.encode:a",
    "cjson.encode:n",
    "cjson.decode:s",
    "cmsgpack.pack:an",
    "cmsgpack.unpack:s",
    "cmsgpack.unpack_one:si",
    "cmsgpack.unpack_limit:sii",
    "redis.sha1hex:a",
    "redis.status_reply:a",
    "redis.error_reply:a",
    "redis.log:ia",
    "redis.setresp:a",
]


def some(rng, words, most, separator=""):
    return separator.join(rng.choices(words.split() if isinstance(words, str) else words, k=rng.randint(0, most)))


def calls(rng):
    name, kinds = rng.choice(FUNCTIONS).split(":")
    values = [rng.choice(POOLS[kind if rng.random() < 0.9 else "a"]) for kind in kinds + "a"]
    count = len(kinds) if rng.random() < 0.7 else rng.randint(0, len(values))
    return f"math.randomseed({rng.choice(NUMBERS)}) return try({', '.join([name, *values[:count]])})"


def tables(rng):
    def key():
        others = ["'a'", "'id'", "'name'", "true", "0", "-1", "1.5", f"'{'long' * 12}{rng.randrange(9)}'"]
        return rng.choice(others) if rng.random() < 0.3 else rng.randint(1, rng.choice([4, 9, 40]))

    def step(number):
        return rng.choice(
            [
                *[f"t[{key()}] = {number}", f"t[{key()}] = nil", f"t[#t + 1] = {number}", f"t.k{number} = 1"] * 2,
                f"table.insert(t, {rng.randint(-1, 6)}, {number})",
                f"table.remove(t, {rng.choice(['nil', 1, 3])})",
                "for k, v in pairs(t) do if v % 3 == 0 then t[k] = nil end end",
                "t = cmsgpack.unpack(cmsgpack.pack(t))",
            ]
        )

    fields = some(rng, ["1", "2", "nil", *(f"[{key()}] = 5" for _ in "ab"), "unpack({7, nil, 8})"], 24, ",")
    start = rng.choice(["{}", f"{{{fields}}}", f"{{{fields}}}", "{x = 1, y = 2, z = 3}", "cjson.decode('[1,2,3,4,5]')"])
    steps = " s = s .. #t ".join(map(step, range(rng.randrange(25))))
    # The collector frees the places of removed strings.
    return f"collectgarbage() local s, t = '', {start} {steps} return s .. show(t) .. try(cjson.encode, t)"


def expressions(rng):
    def one(depth):
        if not depth:
            return rng.choice(["0", "0", "-3", "2", "0.5", "a", "b", "f()", "t[g()]", "1e308"])
        shape = rng.choice(
            ["- {}", "({} < {} and 1 or 0)", "({} == {} and 1 or 2)", *(f"({{}} {s} {{}})" for s in "+-*/%^")]
        )
        return shape.format(one(depth - 1), one(rng.randrange(depth)))

    head = (
        "local a, b, t = 1, -2, {5} local function f() a = a + 1 return a end local function g() t = {a} return 1 end"
    )
    return f"{head} t[a + 1] = {one(1)} t[a] = {one(1)} b = {one(2)} return show({one(3)}, {one(1)}, a, b, t)"


def formats(rng):
    directive = some(rng, list("-+ #0"), 3) + some(rng, "1 7 24", 1) + some(rng, ". .0 .3 .20", 1)
    value = rng.choice(NUMBERS * 3 + STRINGS)
    return f"return try(string.format, '<%{directive}{rng.choice('cdiouxXeEfgGqs')}>', {value})"


def patterns(rng):
    pattern = some(rng, r"a b . %a %d %s %W [ab] [^a] [a-] []] * + - ? ^ $ (a*) (.) () %bab %f[a] %z \0", 4)
    text, new = some(rng, r"a a b 1 \032 - ] ^ \000", 6), some(rng, "x %0 %1 %2 %% %", 2)
    return (
        f"local s, p = '{text}', '{pattern}' return try(s.find, s, p, {rng.randint(-3, 7)}) .. try(s.gsub, s, p, '{new}')"
        " .. try(function() local all = '' for x, y in s:gmatch(p) do all = all .. show(x, y) end return all end)"
    )


def documents(rng):
    def one(depth):
        if depth and rng.random() < 0.6:
            items = [one(depth - 1) for _ in range(rng.randrange(5))]
            fields = ",".join(f'"{some(rng, "a b id", 3)}" : {item}' for item in items)
            return rng.choice([f"[{', '.join(items)}]", f"{{{fields}}}"])
        odd = r'+1 01 0x1F 1. .5 -.5 1e Infinity -inf "\ud83d" "\udc00" "\x" "\u00g0" True nul [1,] " ] 1e999'
        usual = r'1 -0 3.14159265358979312 1E3 12345678901234567890 true null "a\/\n" "\u00e9\u0000" "\ud83d\uDE00" "é"'
        return rng.choice((odd if rng.random() < 0.15 else usual).split())

    names = "encode_sparse_array encode_max_depth decode_max_depth encode_number_precision encode_invalid_numbers"
    name = rng.choice([*names.split(), "decode_invalid_numbers", "encode_keep_buffer"])
    setting = ", ".join([f"j.{name}", *some(rng, "true false nil 0 1 2 5 'off' 'null'", 2, " ").split()])
    return (
        f"local j, s = {rng.choice(['cjson.new()', '{encode = cjson.encode, decode = cjson.decode}'])}, [=[{one(2)}]=] "
        f"return try({setting}) .. try(j.decode, s) .. try(function() return j.encode(j.decode(s)) end)"
        f" .. try(j.encode, {rng.choice(TABLES)})"
    )


def packing(rng):
    layout = some(rng, "> < ! !2 = x b B h H i I i3 I5 i8 l L T f d s c c2 c0", 4, " ")
    values = ", ".join(rng.choices(NUMBERS, k=4))
    data = some(rng, [f"\\{byte}" for byte in (0, 1, 2, 129, 146, 161, 192, 195, 196, 204, 207, 209, 217, 255)], 12)
    return (
        f"local f, s = '{layout}', '{data}' return try(struct.pack, f, {values}) .. try(struct.size, f)"
        f" .. try(struct.unpack, f, s, {rng.choice(POOLS['i'])}) .. try(cmsgpack.unpack_one, s)"
    )


def replies(rng):
    def one(depth):
        if not depth:
            return rng.choice([*NUMBERS, *STRINGS[:6], "true", "false", "nil", "type", "'MY own\\r\\n'"])
        shapes = """{@,@,@} {ok=@} {err=@} {double=@} {big_number=@} {map={a=@,[7]=@}} {set={a=@,b=@}} {@,ok=@,err=@}
            {verbatim_string={format='md',string=@}} redis.call('echo',tostring(2^53)) setmetatable({},{__index={@,ok=@}})"""
        first, *rest = rng.choice(shapes.split()).split("@")
        return first + "".join(one(rng.randrange(depth)) + part for part in rest)

    return f"redis.setresp({rng.choice('23')}) return {{{one(2)}}}"


def commands(rng):
    lines = """set,k,@ get,k incrbyfloat,k,@ mget,k,none,k hset,h,@,@ hgetall,h hmget,h,1,none,2 zadd,z,7,@ zscore,z,1 type,z
        zrange,z,0,-1,withscores zpopmin,z rpush,l,@,@ lrange,l,0,-1 lpop,l,2 sadd,s,a smembers,s exists,k,h echo,@ llen,h"""
    found = [
        ",".join(rng.choice(NUMBERS[:13]) if word == "@" else f"'{word}'" for word in line.split(","))
        for line in ["del,k,h,z,l,s", *rng.choices(lines.split(), k=6)]
    ]
    return f"redis.setresp({rng.choice('23')}) return " + " .. ".join(f"try(redis.call, {line})" for line in found)


KINDS = {
    kind.__name__: kind
    for kind in (calls, tables, expressions, formats, patterns, documents, packing, replies, commands)
}


def together(bodies):
    """Return one script that returns the results of several. Compiling the prelude for each would take too long."""
    return (PRELUDE + "return {" + ",\n".join(f"(function() {body} end)()" for body in bodies) + "}").encode()
