package covenant.jta;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;

import com.google.protobuf.ByteString;
import covenant.jta.internal.postgres.Attestations;
import covenant.jta.internal.protocol.Global;
import covenant.jta.internal.protocol.Receipts;
import covenant.jta.internal.protocol.Subtree;
import covenant.jta.internal.protocol.Work;
import covenant.jta.internal.protocol.XaId;
import covenant.jta.internal.text.Endings;
import covenant.jta.internal.text.SqlText;
import covenant.v1.DatabaseOuterClass.Receipt;
import covenant.v1.DatabaseOuterClass.Tree;
import covenant.v1.DatabaseOuterClass.TreeNode;
import covenant.v1.Transaction;
import covenant.v1.Types.Event;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import org.junit.jupiter.api.Test;

class FormatsTest {
  private final Properties vectors = new Properties();
  private final Global whole;

  FormatsTest() throws IOException {
    try (var lines = Files.newBufferedReader(Path.of("../../../proto/agent/vectors.txt"))) {
      vectors.load(lines);
    }
    whole =
        new Global(
            of("transaction_id"),
            Long.parseLong(of("created")),
            Long.parseLong(of("deadline")),
            of("log"));
  }

  private String of(String name) {
    return vectors.getProperty(name);
  }

  @Test
  void everyFormatIsTheSharedVector() {
    XaId id = whole.xaId(Global.tag(of("database")), of("number"));
    assertEquals(of("xa_id"), id.toString());
    assertEquals(of("postgres"), id.forPostgres());
    assertEquals(of("mysql"), id.forMysql());
    assertEquals(of("label"), whole.label());
    assertEquals("019b0000002a", Global.newId(0x19b0000002aL).substring(20));
    assertEquals(of("context"), whole.writeContext(of("child")));
    assertEquals(new Global.Context(whole, of("child")), Global.readContext(of("context")));
    List<String> numbers = List.of(of("number"), "ffffffffffff");
    ByteString list = whole.writeList(numbers);
    assertEquals(of("list"), list.toStringUtf8());
    assertEquals(numbers, whole.readList(list));
    Receipt receipt =
        Receipt.newBuilder()
            .setChild(of("child"))
            .addBranches(
                Transaction.Branch.newBuilder().setParticipant("orders").setOperation(list))
            .addEvents(
                Event.newBuilder()
                    .setType("OrderPlaced")
                    .setSubject("order-17")
                    .setData(ByteString.copyFromUtf8("{\"id\":\"??>\"}")))
            .build();
    assertEquals(of("receipt"), Receipts.write(receipt));
    assertEquals(receipt, Receipts.read(of("receipt"), of("child")));
  }

  @Test
  void aCommitAsksForAnEarlyAnswerIfItsListsHaveRoom() {
    assertEquals(of("early_list"), forExecute(of("list"), null));
    assertEquals(of("list_with_key") + " early", forExecute(of("list"), of("key")));
    String full = of("list") + "0".repeat(4090 - of("list").length());
    assertEquals(full, forExecute(full, null));
    assertEquals("an operation", forExecute("an operation", null));
  }

  @Test
  void anAttestationStandsBeforeTheWishForAnEarlyAnswerIfThereIsRoom() {
    String word = Attestations.word(1798279200123L, of("attest_role"), of("attest_row"));
    String full = of("list") + " tree:" + "x".repeat(4080 - of("list").length()) + " early";
    Map.of(of("early_list"), of("attested_list"), of("list"), of("list"), full, full)
        .forEach((list, expected) -> {
          var branch =
              Transaction.Branch.newBuilder()
                  .setParticipant("orders")
                  .setOperation(ByteString.copyFromUtf8(list));
          var attested = Work.attested(List.of(branch.build()), Map.of("orders", word));
          assertEquals(expected, attested.get(0).getOperation().toStringUtf8());
        });
  }

  private static String forExecute(String operation, String key) {
    var branch = Transaction.Branch.newBuilder().setParticipant("orders");
    branch.setOperation(ByteString.copyFromUtf8(operation));
    return Work.forExecute(List.of(branch.build()), "orders", key)
        .get(0)
        .getOperation()
        .toStringUtf8();
  }

  @Test
  void theTreeIsTheSharedVectorAndEndsTheFirstList() {
    Subtree airline = new Subtree(null);
    airline.used("seats");
    Subtree flight = new Subtree("flight");
    flight.emitted();
    flight.addCall("airline/book", Receipt.newBuilder().setTree(airline.message()).build());
    Subtree root = new Subtree(null);
    root.used("orders");
    root.addChild(flight);
    Map<String, String> own = new TreeMap<>(Comparator.reverseOrder());
    own.putAll(Map.of("seats", of("number"), "orders", of("number")));
    String list = whole.writeList(List.of(of("number"))).toStringUtf8();
    assertEquals(List.of(list, list + " " + of("tree")), lists(own, root.message()));
    while ((own.size() + 1) * list.length() <= 4096) {
      own.put("database-" + own.size(), of("number"));
    }
    root.addChild(flight);
    assertEquals(lists(own, null), lists(own, root.message()));
  }

  private List<String> lists(Map<String, String> own, Tree tree) {
    return new Work()
        .branches(whole, own, tree).stream()
            .map(branch -> branch.getOperation().toStringUtf8())
            .toList();
  }

  @Test
  void aLargeTreeIsCutAndNeverFailsAReceipt() {
    Subtree root = new Subtree(null);
    root.addCall("old", Receipt.getDefaultInstance());
    for (int i = 0; i < 1_000; i++) {
      root.addChild(new Subtree("a" + "é".repeat(40)));
    }
    Tree tree = root.message();
    assertEquals(
        TreeNode.newBuilder().setDepth(1).setName("old").setCall(true).build(), tree.getNodes(1));
    assertEquals("a" + "é".repeat(31), tree.getNodes(2).getName());
    assertEquals(List.of(16, 986), List.of(tree.getNodesCount(), tree.getOmitted()));
    Receipt large =
        Receipt.newBuilder().addEvents(Event.newBuilder().setType("x".repeat(4_000))).build();
    assertEquals(Receipts.write(large), Receipts.write(large.toBuilder().setTree(tree).build()));
  }

  @Test
  void noOtherSpellingIsRead() {
    String context = of("context");
    for (String wrong :
        List.of(
            "",
            context + "\n",
            context + " 1",
            "2" + context.substring(1),
            context.toUpperCase(),
            context.replace(" 1798", " 01798"))) {
      assertNull(Global.readContext(wrong), wrong);
    }
    String list = of("list");
    for (String wrong :
        List.of(list + " ", list.replace("30000", "30001"), list + " 00000000002a".repeat(31))) {
      assertEquals(List.of(), whole.readList(ByteString.copyFromUtf8(wrong)), wrong);
    }
    String receipt = of("receipt");
    for (String wrong :
        List.of("", receipt + "=", receipt.replace('-', '+'), receipt.substring(0, 40))) {
      assertNull(Receipts.read(wrong, of("child")), wrong);
    }
    assertNull(Receipts.read(receipt, "ffffffffffffffff"));
  }

  @Test
  void onlyStatementsThatEndTheTransactionAreFound() {
    List<String> endings =
        List.of(
            "COMMIT",
            "\n end",
            "Rollback work",
            "/**/abort",
            "PREPARE TRANSACTION 'x'",
            "commit and chain");
    for (String text :
        List.of(
            "",
            "ROLLBACK TO a",
            "rollback work to a",
            "-- commit it\nSELECT 1",
            "PREPARE p AS SELECT 1",
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END",
            "SELECT ';COMMIT', 1 AS \";end\"",
            "SELECT E'\\';COMMIT'",
            "SELECT '\\'",
            "SELECT 1 AS a$$",
            "SELECT $1",
            "DO $a$ BEGIN PERFORM $$;$$; END $a$",
            "/* /* */ ;COMMIT */ SELECT 1",
            "CREATE PROCEDURE p() BEGIN ATOMIC END")) {
      assertNull(Endings.in(new SqlText(text, SqlText.Dialect.STANDARD)), text);
      for (String ending : endings) {
        assertNotNull(
            Endings.in(
                new SqlText(text + ";" + ending + "; SELECT '$$'", SqlText.Dialect.STANDARD)),
            text + ending);
        assertNotNull(Endings.in(new SqlText(ending, SqlText.Dialect.STANDARD)), ending);
      }
    }
    assertEquals(
        "COMMIT",
        Endings.in(new SqlText("SELECT '\\''; COMMIT; SELECT ''", SqlText.Dialect.ESCAPING)));
  }
}
