package covenant.jta;

import static covenant.jta.Shop.assertItems;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import covenant.jta.Shop.Driver;
import covenant.testing.Servers;
import java.sql.SQLException;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;

/** MariaDB gets the statements that end a branch in blocks, and every check still works. */
class MariadbEndingTest extends WithItems {
  /** The first two words of a query, after the packet's number and the command's byte. */
  private static final Pattern QUERY = Pattern.compile("\\x00\\x00\\x03([A-Z]+ \\S+)");

  private static final String TIMEOUTS =
      "SELECT CONCAT_WS(' ', @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@wait_timeout)";

  /** The agent also inserts a proof, with the deadline 0, whenever it tests its database. */
  private static final String IS_A_BRANCHS_PROOF = "NEW.deadline <> 0";

  @BeforeAll
  static void needsMariadb() {
    assumeTrue(Servers.sql("stock", "SELECT VERSION()").get(0).contains("MariaDB"));
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void fourStatementsPrepareABranchAndRestoreItsSession(Driver driver) throws Exception {
    try (var tap = driver.tap();
        Shop shop = driver.shopBehind(tap)) {
      String before = shop.sql("stock", TIMEOUTS);
      shop.jta.begin();
      shop.insertBoth(1);
      tap.takeRequests();
      shop.jta.commit();
      var sent = QUERY.matcher(tap.takeRequests()).results().map(one -> one.group(1));
      // MySQL's driver asks these questions by itself.
      assertEquals(
          List.of("BEGIN NOT", "XA END", "SET STATEMENT", "BEGIN NOT"),
          sent.filter(one -> !one.matches("SHOW WARNINGS|SELECT @@session.*read_only.*")).toList());
      assertEquals(before, shop.sql("stock", TIMEOUTS));
      assertItems(1);
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void aBranchThatStaysAttachedIsRolledBack(Driver driver) throws Throwable {
    try (var tap = driver.tap();
        Shop shop = driver.shopBehind(tap)) {
      tap.replace("pseudo_slave_mode = 1", "pseudo_slave_mode = 0");
      shop.assertAborts("NOT_DETACHED", () -> shop.insertBoth(1));
      assertItems();
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void noProofIsTriedBeforeAPartialEffectIsFound(Driver driver) throws Throwable {
    Servers.table("stock", "jta_old", "(id int) ENGINE = MyISAM");
    Servers.sql(
        "stock",
        "CREATE TRIGGER jta_tried BEFORE INSERT ON covenant_proof FOR EACH ROW"
            + " INSERT INTO jta_old SELECT 2 FROM DUAL WHERE "
            + IS_A_BRANCHS_PROOF);
    try (Shop shop = driver.shop()) {
      shop.assertAborts(
          "NOT_TRANSACTIONAL",
          () -> {
            shop.insertBoth(1);
            shop.sql("stock", "INSERT INTO jta_old VALUES (1)");
          });
      assertEquals(List.of("1"), Servers.sql("stock", "SELECT id FROM jta_old"));
    } finally {
      Servers.sql("stock", "DROP TRIGGER jta_tried");
      Servers.sql("stock", "DROP TABLE jta_old");
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void aTenantsDatabaseMayBeSelectedAfterTheAnnouncement(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      shop.jta.begin();
      shop.insertBoth(1);
      shop.sql("stock", "USE other");
      shop.jta.commit();
      assertItems(1);
      assertEquals(List.of(), Servers.sql("stock", "SELECT xa_id FROM covenant_session"));
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void anotherIdentityIsAWrongDatabase(Driver driver) throws Throwable {
    try (var tap = driver.tap();
        Shop shop = driver.shopBehind(tap)) {
      shop.assertAborts("WRONG_DATABASE", () -> writeWithAnotherIdentity(shop));
      assertFalse(tap.takeRequests().contains("XA PREPARE"));
      assertItems();
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void aPartialEffectMattersMoreThanAnotherIdentity(Driver driver) throws Throwable {
    Servers.table("stock", "jta_old", "(id int) ENGINE = MyISAM");
    try (Shop shop = driver.shop()) {
      shop.assertAborts(
          "NOT_TRANSACTIONAL",
          () -> {
            writeWithAnotherIdentity(shop);
            shop.sql("stock", "INSERT INTO jta_old VALUES (1)");
          });
    } finally {
      Servers.sql("stock", "DROP TABLE jta_old");
    }
  }

  @ParameterizedTest
  @EnumSource(names = {"MARIADB", "CONNECTOR_J"})
  void aTemporaryTableIsDroppedBeforeThePrepare(Driver driver) throws Exception {
    try (Shop shop = driver.shop()) {
      for (int item = 1; item <= 2; item++) {
        shop.jta.begin();
        shop.insertBoth(item);
        shop.sql("stock", "CREATE TEMPORARY TABLE jta_kept SELECT 1");
        shop.jta.commit();
      }
      assertItems(1, 2);
    }
  }

  @ParameterizedTest
  @CsvSource({
    "MARIADB, INSERT, covenant_proof",
    "MARIADB, DELETE, covenant_session",
    "CONNECTOR_J, INSERT, covenant_proof",
    "CONNECTOR_J, DELETE, covenant_session"
  })
  void aMissingRightIsNamed(Driver driver, String right, String table) throws Throwable {
    // The tests' login has all rights and can create no other, so a trigger gives the server's
    // error.
    String trigger =
        "CREATE TRIGGER jta_deny BEFORE %s ON %s FOR EACH ROW IF %s THEN SIGNAL SQLSTATE '42000'"
            + " SET MYSQL_ERRNO = 1142, MESSAGE_TEXT = '%1$s command denied'; END IF";
    String condition = right.equals("INSERT") ? IS_A_BRANCHS_PROOF : "TRUE";
    Servers.sql("stock", trigger.formatted(right, table, condition));
    try (Shop shop = driver.shop()) {
      String said = shop.assertAborts("NOT_ALLOWED", () -> shop.insertBoth(1)).getMessage();
      assertTrue(said.contains(right + " command denied"), said);
      assertItems();
    } finally {
      Servers.sql("stock", "DROP TRIGGER jta_deny");
    }
  }

  private static void writeWithAnotherIdentity(Shop shop) throws SQLException {
    shop.insertBoth(1);
    shop.covenant.transaction().core.branches().get(1).identity = "0".repeat(32);
  }
}
