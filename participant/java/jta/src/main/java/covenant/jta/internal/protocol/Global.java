package covenant.jta.internal.protocol;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.protobuf.ByteString;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.security.SecureRandom;
import java.util.Collection;
import java.util.HexFormat;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * What all branches of one transaction share, and the texts that sql-branches.md makes of it. The
 * id and the log are hex digits, so they are safe in SQL.
 */
public record Global(String id, long created, long deadline, String log) {
  public static final String LIST_PREFIX = "covenant-sql/";
  static final String RESOURCE_LIST_PREFIX = "covenant-xa/";
  public static final long MAX_DURATION_MS = 60_000;
  public static final int MAX_LISTED_BRANCHES = 32;

  /** The log of a transaction that no coordinator can decide. */
  public static final String NO_LOG = "0".repeat(32);

  private static final SecureRandom RANDOM = new SecureRandom();
  private static final String MILLIS = "([1-9][0-9]{0,12})";
  private static final Pattern CONTEXT =
      Pattern.compile(
          "1 ([0-9a-f]{32}) " + MILLIS + " " + MILLIS + " ([0-9a-f]{32}) ([0-9a-f]{16})");
  private static final Pattern NUMBERS =
      Pattern.compile("( [0-9a-f]{12}){1," + MAX_LISTED_BRANCHES + "}");
  private static final Pattern RESOURCE_LIST =
      Pattern.compile("(" + RESOURCE_LIST_PREFIX + "1 \\S+ \\d+ \\d+)" + NUMBERS);

  /** The content of the header covenant-context. */
  public record Context(Global whole, String child) {}

  public static String randomHex(int digits) {
    byte[] bytes = new byte[digits / 2];
    RANDOM.nextBytes(bytes);
    return HexFormat.of().formatHex(bytes);
  }

  /** A new id. It ends with the time, which shows the youngest transaction of a deadlock. */
  public static String newId(long firstRunMs) {
    return randomHex(20) + HexFormat.of().toHexDigits(firstRunMs, 12);
  }

  public static String hex(long high, long low) {
    return HexFormat.of().toHexDigits(high) + HexFormat.of().toHexDigits(low);
  }

  public static String tag(String database) {
    try {
      byte[] hash = MessageDigest.getInstance("SHA-256").digest(database.getBytes(UTF_8));
      return HexFormat.of().formatHex(hash, 0, 6);
    } catch (NoSuchAlgorithmException e) {
      throw new AssertionError("every Java platform has SHA-256", e);
    }
  }

  /** Returns null if the header is malformed. */
  public static Context readContext(String text) {
    Matcher found = CONTEXT.matcher(text);
    if (!found.matches()) {
      return null;
    }
    long created = Long.parseLong(found.group(2));
    long deadline = Long.parseLong(found.group(3));
    return new Context(
        new Global(found.group(1), created, deadline, found.group(4)), found.group(5));
  }

  public String writeContext(String child) {
    return "1 " + id + " " + created + " " + deadline + " " + log + " " + child;
  }

  /** The application_name from which an agent learns whose session waits for a lock. */
  public String label() {
    return "covenant " + id + " " + log.substring(0, 16);
  }

  public XaId xaId(String tag, String number) {
    return new XaId(
        id + "." + created + "." + deadline, log + "." + tag + "." + number, deadline, number);
  }

  public ByteString writeList(Collection<String> numbers) {
    return ByteString.copyFromUtf8(listHead() + " " + String.join(" ", numbers));
  }

  public ByteString writeResourceList(String number) {
    return ByteString.copyFromUtf8(
        listHead().replace(LIST_PREFIX, RESOURCE_LIST_PREFIX) + " " + number);
  }

  /** One list with the branches of both, or null unless both are lists that fit into one. */
  static ByteString joinResourceLists(ByteString one, ByteString other) {
    Matcher second = RESOURCE_LIST.matcher(other.toString(ISO_8859_1));
    if (!second.matches() || !one.startsWith(other.substring(0, second.end(1) + 1))) {
      return null;
    }
    ByteString joined = one.concat(other.substring(second.end(1)));
    return RESOURCE_LIST.matcher(joined.toString(ISO_8859_1)).matches() ? joined : null;
  }

  /** The numbers in a list, or none unless it is a list of this transaction. */
  public List<String> readList(ByteString operation) {
    String text = operation.toString(ISO_8859_1);
    String head = listHead();
    if (!text.startsWith(head) || !NUMBERS.matcher(text.substring(head.length())).matches()) {
      return List.of();
    }
    return List.of(text.substring(head.length() + 1).split(" "));
  }

  private String listHead() {
    return LIST_PREFIX + "1 " + log + " " + created + " " + deadline;
  }
}
