"""Generates queries and writes of Django's ORM, as source text, from a grammar of typed expressions."""

import re

VALUES = {
    "int": ["0", "1", "2", "-3", "7", "100", "32767", "2147483647"],
    "dec": [
        f"Decimal('{one}')"
        for one in ["0.00", "0.10", "0.2", "1.19", "-2.5", "4", "10.00", "0.005", "999.99", "123456789012.345678901"]
    ],
    "float": ["0.0", "0.5", "-2.5", "0.1", "3.0", "1e10"],
    "text": [
        repr(one)
        for one in [
            "",
            "a",
            "A b",
            "ab",
            "Émile",
            "émile",
            "Straße",
            "STRASSE",
            "Ωμέγας",
            "İz",
            "50%_",
            " 9",
            "10",
            "a\\b",
            "жук",
            "runs fast",
        ]
    ],
    "bool": ["True", "False"],
    "moment": [
        f"datetime({one}, tzinfo=UTC)"
        for one in (
            "2024, 3, 31, 0, 30",
            "2023, 12, 31, 23, 59, 59, 999999",
            "2024, 2, 29",
            "1969, 7, 20, 20, 17, 40, 500000",
        )
    ],
    "date": ["date(2024, 2, 29)", "date(2021, 1, 3)", "date(2023, 12, 31)"],
    "span": ["timedelta(0)", "timedelta(1)", "timedelta(hours=-5)", "timedelta(40, 7, 11)"],
    "json": [
        "{}",
        "{'a': 1}",
        "{'a': 1.0, 'b': [1, 'x']}",
        "{'b': {'a': None}, 'a': 'É'}",
        "{'a': True}",
        "{'a': '1'}",
        "[1, 'a']",
        "'a'",
        "1",
    ],
    "tags": ["[]", "['a']", "['a', 'B']", "['B', 'a,\"b', 'É']"],
}
FIELDS = {
    "int": ["small", "count", "big"],
    "dec": ["price", "rate"],
    "float": ["weight"],
    "text": ["name", "body"],
    "bool": ["sold"],
    "moment": ["made"],
    "date": ["due"],
    "span": ["span"],
    "json": ["data"],
    "tags": ["tags"],
}
# `<int>` is an expression, `<=int>` a value, `<.int>` the name of a field, and `<a|b>` a choice.
_ORDERED = """<Coalesce|Greatest|Least|NullIf>(<T>, <T>)
    Case(When(<q>, then=<T>), default=<T>)
    Subquery(rows.filter(shelf=OuterRef('shelf')).order_by(<key>, 'id').values('<.T>')[:1])"""
RULES = {
    "int": """(<int> <+|-|*|/|%> <int>)
        <int>.<bitand|bitor|bitxor>(<int>)
        <Abs|Sign>(<int>)
        <Length|Ord>(<text>)
        StrIndex(<text>, <text>)
        Cast(<dec>, IntegerField())
        Cast(<float>, BigIntegerField())
        Extract('made', '<year|iso_year|quarter|month|week|week_day|iso_week_day|day|hour|second>')
        F('<tags__len|due__week|shelf_id>')""",
    "dec": """(<dec> <+|-|*|/|%> <dec>)
        (<dec> <+|*|/> <int>)
        (<int> / <dec>)
        (<dec> <*|/> <=dec>)
        Round(<dec>, <0|1|-1|4>)
        <Abs|Ceil|Floor|Sqrt>(<dec>)
        Power(<dec>, 2)
        Cast(<float>, DecimalField(max_digits=20, decimal_places=3))
        ExpressionWrapper(<dec> * <=float>, DecimalField())""",
    "float": """(<float> <+|-|*|/> <float>)
        (<int> / <float>)
        Cast(<dec>, FloatField())
        <Abs|Floor|Round>(<float>)
        TrigramSimilarity('<.text>', <=text>)""",
    "text": """<Lower|Upper|Trim|Reverse|MD5>(<text>)
        Concat(<text>, <any>, output_field=TextField())
        <Left|Right|Repeat|LPad|Substr>(<text>, <1|3>)
        Replace(<text>, <text>, <text>)
        Cast(<any>, TextField())
        KT('data__<a|b|b__1|b__a>')""",
    "bool": "ExpressionWrapper(<q>, BooleanField())",
    "moment": "(<moment> <+|-> <span>)\nTrunc('made', '<year|quarter|month|week|day|hour|second>')",
    "date": "TruncDate(<moment>)\nCast(<moment>, DateField())\nTruncMonth('due')",
    "span": "(<moment> - <moment>)\n(<date> - <date>)\n(<span> <+|-> <span>)\nExpressionWrapper(<span> <*|/> <2|7|0.1>, DurationField())",
    "json": "F('data__<a|b|0>')\nJSONObject(a=<any>, bb=<any>)",
    "tags": "F('tags__0_2')",
    "any": "<T>",
    "key": "'<|-><.T>'\n'<|->shelf__label'\nF('<.T>').<asc|desc>(<nulls_first|nulls_last>=True)",
    "q": """Q(<.T>__<exact|lt|lte|gt|gte>=<=T>)
        Q(<.T>__<exact|lt|gte>=<T>)
        Q(<.T>__<in|range>=[<=T>, <=T>])
        Q(<.T>__isnull=<=bool>)
        Q(<.dec>__<exact|gt>=<int>)
        Q(<.text><||__lower|__unaccent>__<|i><exact|contains|startswith|endswith>=<=text>)
        Q(<.text>__<|i><contains|startswith>=<text>)
        Q(<.text>__<|i>regex='<^.m|[a-z]$|SS|É>')
        Q(body__<search|trigram_similar>=<=text>)
        Q(made__date__<exact|gt>=<=date>)
        Q(data<|__a|__b>__<exact|contains|contained_by>=<=json>)
        Q(data__a__<gt|lt|exact>=<=int>)
        Q(data__<has_keys|has_any_keys>=<=tags>)
        Q(tags__<exact|contains|contained_by|overlap>=<=tags>)
        Q(shelf__item__<.T>__gt=<=T>)
        Q(<.T>__in=rows.filter(<q>).values('<.T>'))
        Q(Exists(rows.filter(<q>, <.T>__gt=OuterRef('<.T>'))))
        (<q> <&|^> <q>)
        (<q> | <q>)
        ~<q>""",
    "total": """<Sum|Avg|Min|Max|StdDev|Variance>(<dec>)
        <Sum|Avg|Max>(<int>, filter=<q>)
        <Sum|Avg|Min>(<span>)
        <Min|Max>(<text>)
        Count(<any>)""",
    "grouped": """<total>
        <total>
        <Sum|Avg|Count>('<.dec>', distinct=True)
        Sum(<dec>, filter=<q>, default=0)
        <ArrayAgg|JSONBAgg>(<any>, order_by=(<key>, 'id'))
        ArrayAgg('<.T>', distinct=True)
        StringAgg(<text>, '+', order_by=(<key>, 'id'))
        <BoolAnd|BoolOr>(<bool>)""",
    "program": """rows.annotate(x=<any>).order_by('id').values_list('x')
        rows.annotate(x=<any>).order_by('<|->x', 'id').values_list('id', 'x')
        rows.<filter|exclude>(<q>).order_by(<key>, 'id').values_list('id')[<0|2>:<5|99>]
        rows.filter(<q>).distinct().count()
        rows.filter(<q>).aggregate(x=<grouped>)
        rows.values(by=F('<.T>')).annotate(x=<grouped>).order_by('x', 'by').values_list('x')
        rows.values('shelf').annotate(x=Sum(<dec>)).filter(x__gt=<=dec>).order_by('shelf')
        rows.annotate(x=Window(<total>, order_by=[<key>, 'id'], frame=<None|RowRange(-2, 1)>)).order_by('id').values_list('x')
        rows.annotate(x=Window(<Rank|DenseRank|CumeDist>(), '<.T>', <key>)).filter(x__lte=2).order_by('id').values_list('id', 'x')
        rows.annotate(x=F('<.T>')).order_by('x', <key>, 'id').distinct('x').values_list('id')
        rows.values_list('<.T>').<union|intersection|difference>(rows.filter(<q>).values_list('<.T>')).count()
        (rows.update(<.T>=<T>), table())
        (rows.filter(<q>).update(<.int>=<dec>, <.dec>=<float>), table())
        (rows.filter(<q>).delete(), table())
        (rows.create(id=99, <.T>=<=T>) and table())
        (rows.bulk_create([Item(id=1), Item(id=99, <.T>=<=T>)], ignore_conflicts=True) and table())
        (rows.bulk_create([Item(id=1, <.T>=<=T>), Item(id=99)], update_conflicts=True, unique_fields=['id'], update_fields=['<.T>']) and table())
        (rows.bulk_update([Item(id=1, <.T>=<=T>), Item(id=2, <.T>=<T>)], ['<.T>']), table())""",
}
_OUTPUTS = {"json": "JSONField()", "tags": "ArrayField(CharField(max_length=4))", "text": "TextField()"}


def expand(rng, symbol, depth=3):
    if symbol[0] in "=.":
        return rng.choice((VALUES if symbol[0] == "=" else FIELDS)[symbol[1:]])
    if "|" in symbol:
        return rng.choice(symbol.split("|"))
    if symbol in FIELDS and (depth <= 0 or rng.random() < 0.3):
        field = f"F('{rng.choice(FIELDS[symbol])}')"
        field = f"ExpressionWrapper({field}, TextField())" if symbol == "text" else field
        return field if rng.random() < 0.8 else f"Value({rng.choice(VALUES[symbol])}, {_OUTPUTS.get(symbol)})"
    rules = (_ORDERED if symbol in FIELDS and rng.random() < 0.25 else RULES[symbol]).splitlines()
    rule = rng.choice(rules[:1] if symbol == "q" and depth < 0 else rules).strip()
    kind = symbol if symbol in FIELDS else rng.choice([*FIELDS, "dec", "dec", "text", "int"])
    return re.sub(
        "<(.*?)>",
        lambda found: expand(rng, found[1], depth - (symbol != "any")),
        re.sub(r"(?<=[<=.])T>", f"{kind}>", rule),
    )
