SELECT 'lax $.a . "b c"[1 to last, 0][*].*.**.size()'::jsonpath, '($.a).type'::jsonpath::text, '$x.é'::jsonpath
SELECT '$?(@.a<>1.50&&(@.b==null||!(@.c>1e2))&&exists(@.d))'::jsonpath, '(($.a > -1)) is unknown'::jsonpath
SELECT '$.a like_regex "^x" flag "i"'::jsonpath, '$.a starts with "\u0041" || $.b like_regex "x" flag "" && !exists($.c)'::jsonpath
SELECT to_jsonb('$.a'::jsonpath), '$.a==true'::jsonpath
CREATE TABLE rule (path jsonpath)
INSERT INTO rule VALUES ('$.a ? (@ > 1)'), ('$ ? (@.a == $n)')
SELECT path, jsonb_path_query_array('{"a": 2}', path, '{"n": 2}') FROM rule
SELECT '{"a": 2}'::jsonb @? path FROM rule LIMIT 1
CREATE TABLE search (q tsquery)
INSERT INTO search SELECT unnest('{ash,elm,fir,oak,yew,öl,birch,!ash,a&b,b&a,a|b,a<->b,a<3>b,!!a,a&b|c,a&(b|c),c&d,""}'::text[])::tsquery
SELECT q FROM search ORDER BY q
SELECT q, q < 'fir', rank() OVER (ORDER BY q) FROM search ORDER BY 1 DESC
