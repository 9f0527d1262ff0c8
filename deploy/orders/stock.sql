-- MariaDB runs this at its first start. The application and the agent share one login.
CREATE DATABASE stock;
CREATE USER shop IDENTIFIED BY 'shop';
GRANT ALL ON stock.* TO shop;
GRANT PROCESS, CONNECTION ADMIN ON *.* TO shop;
CREATE TABLE stock.stock (item varchar(64) PRIMARY KEY, n int NOT NULL CHECK (n >= 0));
INSERT INTO stock.stock VALUES ('pen', 10);
