package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Each connection keeps the schema, the role and the variables that it has set. */
class TenantsTest extends WithItems {
  private static String sql(Connection connection, String text) throws SQLException {
    try (var statement = connection.createStatement()) {
      var rows = statement.execute(text) ? statement.getResultSet() : null;
      return rows != null && rows.next() ? rows.getString(1) : null;
    }
  }

  private static String see(Driver driver, Connection connection) throws SQLException {
    return sql(
        connection,
        driver == Driver.PGJDBC
            ? "SELECT concat(current_schemas(false), current_user, current_setting('app.tenant', true))"
            : "SELECT concat_ws(' ', DATABASE(), @@time_zone, @tenant)");
  }

  private static void change(Driver driver, Connection connection, int way, int tenant)
      throws SQLException {
    if (driver != Driver.PGJDBC) {
      String database = List.of("stock", "other", "information_schema").get(tenant);
      switch (way) {
        case 0 -> connection.setCatalog(database);
        case 1 -> sql(connection, "SET time_zone = '+0" + tenant + ":00'");
        case 2 -> sql(connection, "SET @tenant = 'é''" + tenant + "'");
        case 3 -> sql(connection, "USE " + database);
        default -> sql(connection, "SET @other = 1, @tenant := " + tenant);
      }
      return;
    }
    String schema = List.of("public", "pg_catalog", "information_schema").get(tenant);
    switch (way) {
      case 0 -> connection.setSchema(schema);
      case 1 -> sql(connection, tenant == 0 ? "RESET ROLE" : "SET ROLE pg_read_all_stats");
      case 2 -> sql(connection, "SET app.tenant = 'é''" + tenant + "'");
      case 3 -> sql(connection, "/* ; */ SET search_path TO " + schema + ", public");
      default -> {
        try (var statement = connection.prepareStatement("SELECT set_config(?, ?, ?)")) {
          statement.setString(1, "app.tenant");
          statement.setString(2, schema);
          statement.setBoolean(3, false);
          statement.execute();
        }
      }
    }
  }

  private static List<String> play(Driver driver, List<Connection> connections, int round)
      throws SQLException {
    Random random = new Random(round);
    for (int at = 0; round == 0 && at < 9; at++) {
      change(driver, connections.get(at / 3), at % 3, at / 3);
    }
    List<String> seen = new ArrayList<>();
    for (int step = 0; step < 25; step++) {
      change(driver, connections.get(random.nextInt(3)), random.nextInt(5), random.nextInt(3));
      seen.add(see(driver, connections.get(random.nextInt(3))));
    }
    return seen;
  }

  @ParameterizedTest
  @EnumSource
  void statementsSeeWhatTheyWouldWithAPlainPool(Driver driver) throws Exception {
    try (Shop shop = driver.shop(3)) {
      DataSource pool = shop.pool(driver == Driver.PGJDBC ? Shop.ORDERS : driver.stockUrl, 3);
      List<Connection> plain = new ArrayList<>();
      List<Connection> ours = new ArrayList<>();
      for (int at = 0; at < 3; at++) {
        plain.add(pool.getConnection());
        ours.add(shop.connection(driver.database));
      }
      for (int round = 0; round < 4; round++) {
        shop.jta.begin();
        assertEquals(play(driver, plain, round), play(driver, ours, round));
        shop.jta.commit();
        assertEquals(see(driver, plain.get(round % 3)), see(driver, ours.get(round % 3)));
      }
    }
  }

  @ParameterizedTest
  @EnumSource
  void aConnectionThatOutlivesItsTransactionLeavesNothingInThePool(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      String before;
      try (Connection first = shop.connection(driver.database)) {
        change(driver, first, 3, 2);
        before = see(driver, first);
      }
      shop.jta.begin();
      Connection open = shop.connection(driver.database);
      for (int way = 0; way < 3; way++) {
        change(driver, open, way, 1);
      }
      shop.jta.commit();
      assertEquals(before, see(driver, shop.connection(driver.database)));
    }
  }

  /** Each of three connections writes to its own table, whose trigger notes its settings. */
  private static String book(DataSource pool, int seed, Executable commit) throws Throwable {
    Random random = new Random(seed);
    try (Connection red = pool.getConnection();
        Connection blue = pool.getConnection();
        Connection green = pool.getConnection()) {
      List<Connection> all = List.of(red, blue, green);
      for (Connection one : all) {
        sql(one, random.nextBoolean() ? "RESET ROLE" : "SET ROLE pg_read_all_stats");
        sql(one, "SET app.tenant = 't" + random.nextInt(3) + "'");
      }
      for (int step = 0; step < 6; step++) {
        int at = random.nextInt(3);
        String insert = "INSERT INTO late.t" + at + " DEFAULT VALUES";
        sql(all.get(at), random.nextBoolean() ? insert : "SELECT 1");
      }
      commit.execute();
    }
    return Servers.sql("orders", "DELETE FROM late.seen RETURNING line").stream()
        .sorted()
        .toList()
        .toString();
  }

  @Test
  void deferredTriggersSeeWhatTheyWouldWithAPlainPool() throws Throwable {
    String table =
        """
        CREATE TABLE late.t%1$d (); CREATE CONSTRAINT TRIGGER t%1$d AFTER INSERT ON late.t%1$d
        INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION late.note();\
        """;
    Servers.sql(
        "orders",
        """
        DROP SCHEMA IF EXISTS late CASCADE; CREATE SCHEMA late; CREATE TABLE late.seen (line text);
        CREATE FUNCTION late.note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO late.seen
        VALUES (concat(TG_NAME, current_user, current_setting('app.tenant'))); RETURN NULL; END $$;
        %s %s %s GRANT USAGE ON SCHEMA late TO PUBLIC; GRANT ALL ON ALL TABLES IN SCHEMA late TO PUBLIC\
        """
            .formatted(table.formatted(0), table.formatted(1), table.formatted(2)));
    try (Shop shop = Driver.PGJDBC.shop()) {
      DataSource plain = shop.pool(Shop.ORDERS, 3);
      for (int seed = 0; seed < 20; seed++) {
        String expected = book(plain, seed, () -> {});
        shop.jta.begin();
        assertEquals(expected, book(shop.covenant.dataSource("orders"), seed, shop.jta::commit));
      }
    } finally {
      Servers.sql("orders", "DROP SCHEMA late CASCADE");
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void aTenantsOwnDatabaseCommitsUnderAKey(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      try (Connection first = shop.connection("stock")) {
        sql(first, "USE other");
      }
      String key = UUID.randomUUID().toString();
      Block<String, SQLException> work =
          tx -> {
            shop.sql("orders", "SELECT 1");
            return sql(shop.connection("stock"), "SELECT DATABASE()");
          };
      assertEquals("other", shop.covenant.run(key, work).value());
      assertTrue(shop.covenant.run(key, work).alreadyDone());
    }
  }

  @Test
  void aRollbackUndoesOnlyItsOwnSettings() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.jta.begin();
      Connection one = shop.connection("orders");
      Connection two = shop.connection("orders");
      sql(one, "SET app.tenant = a");
      sql(one, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
      var savepoint = one.setSavepoint();
      sql(one, "SET app.tenant = undone");
      sql(two, "SET LOCAL app.tenant = b");
      one.rollback(savepoint);
      Nested child = shop.covenant.transaction().beginNested(null);
      Connection three = shop.connection("orders");
      sql(three, "SET app.tenant = c");
      sql(one, "SET app.tenant = undone");
      child.close();
      String show = "SHOW app.tenant";
      assertEquals("bac", sql(two, show) + sql(one, show) + sql(three, show));
    }
  }

  @Test
  void aLocalSettingIsSharedAndCostsNothing() throws Exception {
    try (var tap = Driver.PGJDBC.tap();
        Shop shop = Driver.PGJDBC.shopBehind(tap)) {
      shop.jta.begin();
      Connection mapper = shop.connection("orders");
      tap.takeRequests();
      shop.sql("orders", "SET LOCAL search_path = pg_catalog");
      assertEquals("pg_catalog", mapper.getSchema());
      shop.jta.commit();
      assertFalse(tap.takeRequests().matches("(?s).*search_path.*search_path.*"));
    }
  }

  @Test
  void aRoleWithoutRightsIsToldTheGrants() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      Exception error =
          shop.assertAborts(
              "NOT_ALLOWED",
              () -> {
                shop.insertBoth(1);
                shop.sql("orders", "SET LOCAL ROLE pg_read_all_stats");
                // The tests' login has all rights in MySQL.
                Branch stock = shop.covenant.transaction().core.branches().get(1);
                String said = stock.meaning(new SQLException("denied", "42000", 1142)).getMessage();
                assertTrue(said.contains("run: GRANT SELECT ON covenant_identity TO app;"), said);
              });
      assertTrue(error.getMessage().contains("run: GRANT USAGE ON SCHEMA covenant_agent TO app;"));
    }
  }
}
