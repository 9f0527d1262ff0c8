package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import covenant.testing.Servers;
import jakarta.transaction.Status;
import jakarta.transaction.TransactionSynchronizationRegistry;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The one set of tests. Each transaction manager's module runs it unchanged. */
@SpringBootTest(classes = Shop.class)
public abstract class ShopTests {
  static final Runnable NOTHING = () -> {};
  static final Runnable FAIL =
      () -> {
        throw new IllegalStateException("the application's own error");
      };

  @Autowired Checkout checkout;
  @Autowired TransactionSynchronizationRegistry registry;

  @Autowired
  @Qualifier("orders")
  DataSource orders;

  @Autowired
  @Qualifier("stock")
  DataSource stock;

  @DynamicPropertySource
  static void servers(DynamicPropertyRegistry properties) {
    properties.add("orders-jdbc-url", () -> Servers.jdbcUrl("ORDERS_URL"));
    properties.add("stock-jdbc-url", () -> Servers.jdbcUrl("STOCK_URL"));
  }

  @BeforeAll
  static void createTables() {
    // A branch that a failed test left would block DROP TABLE for ever, and hide that failure.
    Servers.awaitNothingPrepared();
    Servers.table(
        "orders",
        "purchase",
        "(id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text NOT NULL)");
    Servers.table(
        "stock", "article", "(item varchar(64) PRIMARY KEY, n int NOT NULL CHECK (n >= 0))");
  }

  @BeforeEach
  void fillTables() {
    Servers.sql("orders", "DELETE FROM purchase");
    Servers.sql("stock", "REPLACE INTO article VALUES ('ink', 10), ('pen', 10)");
  }

  @AfterEach
  void nothingIsPrepared() {
    Servers.assertNothingPrepared();
  }

  /** The purchases, and the stock of ink and of pens. */
  static String shop() {
    return Servers.sql("orders", "SELECT item FROM purchase ORDER BY id")
        + " "
        + Servers.sql("stock", "SELECT n FROM article ORDER BY item");
  }

  @Test
  void bothDatabasesCommit() {
    checkout.buy("pen", 3, () -> assertEquals("[] [10, 10]", shop()));
    assertEquals("[pen] [10, 7]", shop());
  }

  @Test
  void anExceptionRollsBothBack() {
    assertThrows(IllegalStateException.class, () -> checkout.buy("pen", 1, FAIL));
    assertEquals("[] [10, 10]", shop());
  }

  @Test
  void aFlushThatFailsAtTheCommitRollsBothBack() {
    assertThrows(UnexpectedRollbackException.class, () -> checkout.buy("pen", 11, NOTHING));
    assertEquals("[] [10, 10]", shop());
  }

  @Test
  void requiresNewCommitsThoughTheOuterTransactionFails() {
    assertThrows(
        IllegalStateException.class,
        () ->
            checkout.buy(
                "pen",
                1,
                () -> {
                  checkout.buySeparately("ink", NOTHING);
                  FAIL.run();
                }));
    assertEquals("[ink] [9, 10]", shop());
  }

  @Test
  void theOuterTransactionCommitsThoughRequiresNewFails() {
    checkout.buy(
        "pen",
        1,
        () -> assertThrows(IllegalStateException.class, () -> checkout.buySeparately("ink", FAIL)));
    assertEquals("[pen] [10, 9]", shop());
  }

  @Test
  void aTimeoutRollsBothBack() {
    Runnable dawdle =
        () ->
            Servers.await(
                "the time is up",
                () ->
                    List.of(Status.STATUS_MARKED_ROLLBACK, Status.STATUS_ROLLEDBACK)
                        .contains(registry.getTransactionStatus()));
    checkout.buy("ink", 1, NOTHING);
    // On a busy machine the time may be up in a statement already, and not only at the commit.
    assertThrows(RuntimeException.class, () -> checkout.buyQuickly("pen", dawdle));
    checkout.buy("pen", 2, NOTHING);
    assertEquals("[ink, pen] [9, 8]", shop());
  }

  @Test
  void rollbackOnlyRollsBothBack() {
    checkout.buy(
        "pen", 1, () -> TransactionAspectSupport.currentTransactionStatus().setRollbackOnly());
    Runnable swallowInnerFailure =
        () -> assertThrows(IllegalStateException.class, () -> checkout.buy("ink", 1, FAIL));
    assertThrows(
        UnexpectedRollbackException.class, () -> checkout.buy("pen", 1, swallowInnerFailure));
    assertEquals("[] [10, 10]", shop());
  }

  @Test
  void readOnlyChangesNothing() {
    checkout.buy("pen", 1, NOTHING);
    assertEquals(1, checkout.report("pen"));
    assertEquals("[pen] [10, 9]", shop());
  }

  @Test
  void jdbcSharesTheTransactionWithHibernate() {
    Runnable jdbc =
        () -> {
          assertEquals(
              1,
              new JdbcTemplate(orders)
                  .update("UPDATE purchase SET item = 'blue pen' WHERE item = 'pen'"));
          JdbcClient.create(stock)
              .sql("UPDATE article SET n = n - 2 WHERE item = ?")
              .param("ink")
              .update();
        };
    assertThrows(
        IllegalStateException.class,
        () ->
            checkout.buy(
                "pen",
                1,
                () -> {
                  jdbc.run();
                  FAIL.run();
                }));
    assertEquals("[] [10, 10]", shop());
    checkout.buy("pen", 1, jdbc);
    assertEquals("[blue pen] [8, 9]", shop());
  }

  @Test
  void aCallbackAfterTheCommitSeesBothChanges() {
    List<String> seen = new ArrayList<>();
    TransactionSynchronization look =
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            seen.add(shop());
          }
        };
    checkout.buy("pen", 1, () -> TransactionSynchronizationManager.registerSynchronization(look));
    assertEquals(List.of("[pen] [10, 9]"), seen);
  }
}
