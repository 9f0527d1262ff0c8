package covenant.jta.internal.protocol;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.util.Base64;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import javax.transaction.xa.Xid;

/** The id of a branch. {@code toString} gives it as operators see it. */
public record XaId(String gtrid, String bqual, long deadline, String number) implements Xid {
  private static final int FORMAT_ID = 0x436F7665;

  /** An id of any program, as the coordinator takes it. */
  public static String textOf(Xid xid) {
    byte[] global = Objects.requireNonNullElse(xid.getGlobalTransactionId(), new byte[0]);
    byte[] branch = Objects.requireNonNullElse(xid.getBranchQualifier(), new byte[0]);
    String text = new String(global, US_ASCII) + "." + new String(branch, US_ASCII);
    return xid.getFormatId() == FORMAT_ID && text.matches("[0-9a-f.]+")
        ? text
        : xid.getFormatId()
            + ":"
            + HexFormat.of().formatHex(global)
            + ":"
            + HexFormat.of().formatHex(branch);
  }

  @Override
  public int getFormatId() {
    return FORMAT_ID;
  }

  @Override
  public byte[] getGlobalTransactionId() {
    return gtrid.getBytes(US_ASCII);
  }

  @Override
  public byte[] getBranchQualifier() {
    return bqual.getBytes(US_ASCII);
  }

  /** The id in PREPARE TRANSACTION, without quotes. */
  public String forPostgres() {
    return FORMAT_ID + "_" + base64(gtrid) + "_" + base64(bqual);
  }

  /** The id in the XA statements, with its quotes. */
  public String forMysql() {
    return "'" + gtrid + "','" + bqual + "'," + FORMAT_ID;
  }

  /**
   * Two texts that sort right below and above this id, and are no ids. They differ for each branch,
   * because a prepared one keeps its rows locked while its connection serves others.
   */
  public List<String> fence() {
    String id = toString();
    return List.of(id.substring(0, id.length() - 1) + "!", id + "~");
  }

  @Override
  public String toString() {
    return gtrid + "." + bqual;
  }

  private static String base64(String text) {
    return Base64.getEncoder().encodeToString(text.getBytes(US_ASCII));
  }
}
