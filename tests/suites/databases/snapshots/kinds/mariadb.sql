-- The kinds of object that only MariaDB has.
CREATE SEQUENCE ticket;
DO NEXTVAL(ticket);
CREATE TABLE price (n int, until timestamp(6) NULL) WITH SYSTEM VERSIONING;
CREATE TABLE rate (
    since timestamp(6) AS ROW START, till timestamp(6) AS ROW END, n int PRIMARY KEY,
    PERIOD FOR SYSTEM_TIME (since, till)) WITH SYSTEM VERSIONING;
SET time_zone = '+00:00';
INSERT INTO price VALUES (1, '2038-01-19 03:14:07.999999');
INSERT INTO rate (n) VALUES (1);
UPDATE price SET n = 2;
UPDATE rate SET n = 2;
CREATE TABLE booking (room int, a date, b date, PERIOD FOR stay (a, b), UNIQUE (room, stay WITHOUT OVERLAPS));
SET sql_mode = 'ORACLE';
CREATE PACKAGE tools AS FUNCTION one RETURN int; END;
CREATE PACKAGE BODY tools AS FUNCTION one RETURN int AS BEGIN RETURN 1; END; END;
