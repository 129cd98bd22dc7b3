SET TIME ZONE 'America/St_Johns'
SELECT to_char(at, 'HH24:MI TZ tz OF TZH:TZM "TZ"'), to_char(at, upper('of')) FROM unnest('{2024-01-01,2024-07-01,infinity}'::timestamptz[]) at
SET TIME ZONE 3
SELECT to_char(timestamptz '2024-01-01 00:00+00', 'HH24OF')
RESET TIME ZONE
CREATE TABLE visit AS SELECT timestamptz '2024-01-01 23:00+00' AS at
CREATE VIEW shown (day) AS SELECT at::date, at > '2024-01-02' AS late FROM visit
CREATE MATERIALIZED VIEW days AS SELECT at::date FROM visit
SET TIME ZONE 'Asia/Tokyo'
CREATE TABLE copied AS SELECT at::date FROM visit
REFRESH MATERIALIZED VIEW days
SELECT * FROM shown, days, copied
CREATE VIEW eastern AS SELECT at::date, at > '2024-01-02' AS late FROM visit
RESET TIME ZONE
SELECT * FROM eastern
SET TIME ZONE 'Asia/Tokyo'
SELECT age(current_date - 3), age(current_date - interval '5 hours'), age(date_trunc('day', now())), age(NULL::date)
RESET TIME ZONE
SELECT utc_offset::text FROM pg_timezone_names WHERE name IN ('America/Lima', 'Asia/Kolkata') ORDER BY name
