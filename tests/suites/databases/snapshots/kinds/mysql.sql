-- Every kind of object that the dump programs of both MySQL and MariaDB write. A superuser runs it.
CREATE TABLE item (
    id int AUTO_INCREMENT PRIMARY KEY, name varchar(40) CHARACTER SET utf8mb4 UNIQUE, n int,
    twice int AS (2 * n) STORED, hidden int INVISIBLE,
    mood enum('sad', 'glad'), flags bit(9), weight double, picture blob, more json, place point, old text CHARACTER SET latin1,
    made timestamp(6) NULL, KEY by_n (n), FULLTEXT KEY words (name), CONSTRAINT few CHECK (n < 9)) COMMENT 'DEFINER=`no`@`one`';
INSERT INTO item (name, n, hidden, flags, weight, picture, more, place, old, made) VALUES
    ('a\r\n😀', 1, 7, b'100100111', 0.1234567890123456, x'00275c0aff', '{"a": "),("}', POINT(1, 2), 'é', '2026-01-02 03:04:05.6'),
    ('\'),(\\', 2, NULL, NULL, NULL, '', NULL, NULL, ';', NULL);
CREATE TABLE line (item int, CONSTRAINT of_item FOREIGN KEY (item) REFERENCES item (id));
INSERT INTO line VALUES (1), (2);
CREATE TABLE `odd ``(it's) VALUES (` (`a'(` int, b int INVISIBLE) ENGINE = MyISAM;
INSERT INTO `odd ``(it's) VALUES (` VALUES (1);
CREATE TABLE day (n int PRIMARY KEY) PARTITION BY HASH (n) PARTITIONS 20;
INSERT INTO day WITH RECURSIVE d (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM d WHERE n < 900) SELECT n FROM d;

CREATE FUNCTION doubled(n int) RETURNS int DETERMINISTIC BEGIN RETURN 2 * n; END;
CREATE PROCEDURE looks_like_a_dump() BEGIN
CREATE TABLE `none` (
  n int
);
INSERT INTO `line` VALUES (1);
END;
CREATE VIEW named AS SELECT name, doubled(n) AS n FROM item;
CREATE SQL SECURITY INVOKER VIEW above AS SELECT name FROM named;
CREATE TRIGGER tidy BEFORE INSERT ON item FOR EACH ROW BEGIN
    -- It's trimmed.
    SET NEW.name = TRIM(NEW.name);
END;
CREATE TRIGGER `before it` BEFORE INSERT ON item FOR EACH ROW PRECEDES tidy BEGIN SET NEW.n = 1; END;
CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO BEGIN DELETE FROM line; END;
CREATE EVENT once ON SCHEDULE AT '2037-01-01' DISABLE DO BEGIN DELETE FROM line; END;
SET sql_mode = 'ANSI';
CREATE PROCEDURE "in ansi"() BEGIN SELECT "name" FROM item; END;
CREATE TRIGGER IF NOT EXISTS "ansi" BEFORE UPDATE ON item FOR EACH ROW BEGIN SET NEW."n" = 1; END;
