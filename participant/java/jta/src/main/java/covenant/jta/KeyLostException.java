package covenant.jta;

import jakarta.transaction.HeuristicMixedException;

/**
 * A database has lost its part of an earlier transaction with the same key.
 *
 * @hidden
 */
public final class KeyLostException extends HeuristicMixedException {
  public static final String REASON = "KEY_LOST";

  private static final long serialVersionUID = 1;

  public KeyLostException(String said) {
    super("an earlier run with this key may be half done, so do not repeat it yet; " + said);
  }
}
