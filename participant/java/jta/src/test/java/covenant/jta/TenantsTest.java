package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import covenant.jta.Shop.Driver;
import covenant.jta.internal.jdbc.Recorder;
import covenant.jta.internal.transaction.Branch;
import jakarta.transaction.RollbackException;
import java.lang.reflect.InvocationHandler;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A statement has the schema, the role and the variables of its connection, or is refused. */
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

  /** Three connections set something, and work in turn. Those of a uniform program set the same. */
  private static void play(Driver driver, DataSource pool, int seed, List<String> seen)
      throws SQLException {
    Random random = new Random(seed);
    int way = seed / 2 % 5;
    int usual = random.nextInt(3);
    try (Connection red = pool.getConnection();
        Connection blue = pool.getConnection();
        Connection green = pool.getConnection()) {
      List<Connection> all = List.of(red, blue, green);
      List<Connection> begun = new ArrayList<>();
      for (int step = 0; step < 6; step++) {
        Connection one = all.get(random.nextInt(3));
        boolean isOdd = seed % 2 == 1 && random.nextInt(4) == 0;
        if (begun.contains(one) == isOdd) {
          change(driver, one, isOdd ? random.nextInt(5) : way, isOdd ? random.nextInt(3) : usual);
        }
        begun.add(one);
        seen.add(see(driver, one));
      }
    }
  }

  @ParameterizedTest
  @EnumSource
  void statementsSeeWhatTheyWouldWithAPlainPoolOrAreRefused(Driver driver) throws Exception {
    int refused = 0;
    for (int seed = 0; seed < 20; seed++) {
      try (Shop shop = driver.shop()) {
        List<String> plain = new ArrayList<>();
        List<String> ours = new ArrayList<>();
        play(
            driver,
            shop.pool(driver == Driver.PGJDBC ? Shop.ORDERS : driver.stockUrl, 3),
            seed,
            plain);
        shop.jta.begin();
        try {
          play(driver, shop.covenant.dataSource(driver.database), seed, ours);
          shop.jta.commit();
          assertEquals(plain, ours, "seed " + seed);
        } catch (SQLException e) {
          shop.jta.rollback();
          assertEquals("OTHER_SETTINGS 1", Errors.reason(e) + " " + seed % 2, e.toString());
          assertEquals(plain.subList(0, ours.size()), ours, "seed " + seed);
          refused++;
        }
      }
    }
    assertTrue(refused > 0);
  }

  @Test
  void theErrorNamesTheSettingBothValuesAndTheCure() throws Throwable {
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.jta.begin();
      for (String statement :
          List.of("SET LOCAL app.tenant = red", "SELECT 1", "SET LOCAL app.tenant = blue")) {
        shop.sql("orders", statement);
      }
      String said =
          assertThrows(SQLException.class, () -> shop.sql("orders", "SELECT 1")).getMessage();
      assertTrue(said.contains("app.tenant is 'blue', but earlier work had 'red'; use a"), said);
      assertThrows(RollbackException.class, shop.jta::commit);
    }
  }

  @Test
  void aDataSourceOfAnUnknownClassIsAskedForEachConnection() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop()) {
      DataSource pool = shop.pool(Shop.ORDERS, 2);
      String[] tenant = {"pg_catalog"};
      InvocationHandler choosing =
          (self, method, arguments) -> {
            Object result = method.invoke(pool, arguments);
            if (result instanceof Connection connection) {
              connection.setSchema(tenant[0]);
            }
            return result;
          };
      DataSource source =
          shop.covenant.dataSource("hooked", Recorder.proxy(DataSource.class, choosing));
      shop.jta.begin();
      for (int at = 0; at < 2; at++) {
        assertEquals("pg_catalog", sql(source.getConnection(), "SELECT current_schema"));
      }
      tenant[0] = "public";
      var error = assertThrows(SQLException.class, () -> sql(source.getConnection(), "SELECT 1"));
      assertTrue(error.getMessage().contains("this connection has 'public'"), error.getMessage());
      shop.jta.rollback();
    }
  }

  @Test
  void aHeldConnectionKeepsWhatItHasSetInATransaction() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop(2);
        Connection one = shop.connection("orders");
        Connection two = shop.connection("orders")) {
      shop.jta.begin();
      sql(one, "SET app.tenant = red");
      sql(two, "SET app.tenant = red");
      shop.jta.commit();
      assertEquals("redred", sql(one, "SHOW app.tenant") + sql(two, "SHOW app.tenant"));
    }
  }

  @ParameterizedTest
  @EnumSource
  void aConnectionThatOutlivesItsTransactionLeavesNothingInThePool(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      String before;
      try (Connection first = shop.connection(driver.database)) {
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
  void oneConnectionHasTheServersRulesAndKeepsItsSetUp() throws Exception {
    try (Shop shop = Driver.PGJDBC.shop()) {
      shop.jta.begin();
      Nested child = shop.covenant.transaction().beginNested(null);
      Connection one = shop.connection("orders");
      sql(one, "SET app.tenant = a");
      child.close();
      assertEquals("a", sql(one, "SHOW app.tenant"));
      var savepoint = one.setSavepoint();
      sql(one, "SET app.tenant = b");
      assertEquals("b", sql(one, "SHOW app.tenant"));
      one.rollback(savepoint);
      assertEquals("a", sql(one, "SHOW app.tenant"));
    }
  }

  @Test
  void aClosedConnectionsSettingStaysAsInJtaAndCostsNothing() throws Exception {
    try (var tap = Driver.PGJDBC.tap();
        Shop shop = Driver.PGJDBC.shopBehind(tap)) {
      shop.jta.begin();
      Connection mapper = shop.connection("orders");
      tap.takeRequests();
      shop.sql("orders", "SET LOCAL search_path = pg_catalog");
      assertEquals("pg_catalog", sql(mapper, "SELECT current_schema"));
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
