SET TIME ZONE 'America/St_Johns'
SELECT to_char(at, 'HH24:MI TZ tz OF TZH:TZM "TZ"'), to_char(at, upper('of')) FROM unnest('{2024-01-01,2024-07-01,infinity}'::timestamptz[]) at
SET TIME ZONE 3
SELECT to_char(timestamptz '2024-01-01 00:00+00', 'HH24OF')
RESET TIME ZONE
