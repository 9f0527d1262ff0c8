package covenant.jta.internal.protocol;

import com.google.protobuf.InvalidProtocolBufferException;
import covenant.v1.DatabaseOuterClass.Receipt;
import java.util.Base64;

/** Writes and reads the header covenant-receipt. */
public final class Receipts {
  static final int MAX_CHARACTERS = 6_000;

  private Receipts() {}

  /** The tree is left out if the receipt is too long with it. */
  public static String write(Receipt receipt) {
    String text = Base64.getUrlEncoder().withoutPadding().encodeToString(receipt.toByteArray());
    if (text.length() > MAX_CHARACTERS && receipt.hasTree()) {
      return write(receipt.toBuilder().clearTree().build());
    }
    if (text.length() > MAX_CHARACTERS) {
      throw new IllegalArgumentException(
          "the receipt has %d characters; at most %d fit into a header, so use smaller events and operations"
              .formatted(text.length(), MAX_CHARACTERS));
    }
    return text;
  }

  /** Returns null if the header is absent, malformed or another child's. */
  public static Receipt read(String text, String child) {
    if (text == null || text.length() > MAX_CHARACTERS || text.contains("=")) {
      return null;
    }
    try {
      Receipt receipt = Receipt.parseFrom(Base64.getUrlDecoder().decode(text));
      return receipt.getChild().equals(child) ? receipt : null;
    } catch (IllegalArgumentException | InvalidProtocolBufferException e) {
      return null;
    }
  }
}
