-- PostgreSQL runs this at its first start. The application and the agent share one login.
CREATE ROLE shop LOGIN PASSWORD 'shop' IN ROLE pg_read_all_stats;
CREATE DATABASE orders OWNER shop;
\connect orders
SET ROLE shop;
CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text NOT NULL);
