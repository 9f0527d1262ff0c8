package covenant.jta.internal.transaction;

import static java.nio.charset.StandardCharsets.UTF_8;

import covenant.jta.AbortedException;
import covenant.jta.AlreadyDoneException;
import covenant.jta.ConflictException;
import covenant.jta.KeyInUseException;
import covenant.jta.TransactionAbortedException;
import covenant.jta.internal.protocol.Directory;
import java.sql.SQLException;

/** Claims a transaction's key, with which the transaction takes effect at most once. */
public final class Keys {
  private static final int MAX_KEY_BYTES = 255;

  private Keys() {}

  /** Stores the key in its database's branch. A refusal fails the whole transaction. */
  public static void claim(Core core, String wanted) {
    core.state.check();
    core.promotion.checkNotAlone("a key");
    try {
      Branch branch = core.branch(core.setup.source(databaseFor(core.setup, wanted)));
      branch.use.lock();
      try {
        claimIn(core, branch, wanted);
      } finally {
        branch.use.unlock();
      }
    } catch (AbortedException e) {
      throw core.state.fail(e);
    }
    core.key = wanted;
    core.checkWidth();
  }

  private static String databaseFor(Setup setup, String wanted) {
    if (wanted == null
        || wanted.isEmpty()
        || wanted.indexOf('\0') >= 0
        || !UTF_8.newEncoder().canEncode(wanted)
        || wanted.getBytes(UTF_8).length > MAX_KEY_BYTES) {
      String why = "the key is '%.300s'; give 1 to %d bytes of UTF-8, without NUL";
      throw new TransactionAbortedException("BAD_ARGUMENT", why.formatted(wanted, MAX_KEY_BYTES));
    }
    if (setup.keysIn == null) {
      String why =
          "a key needs a database to be stored in; name one with keysIn, or with covenant.keys-in";
      throw new TransactionAbortedException("NO_KEY_DATABASE", why);
    }
    return setup.keysIn;
  }

  private static void claimIn(Core core, Branch branch, String wanted) {
    State state = core.state;
    if (state.innermost != state.root) {
      String why = "a child's abort would undo its key; claim it before any nested transaction";
      throw new TransactionAbortedException("KEY_NOT_FIRST", why);
    }
    if (branch.isStarted) {
      // A rollback to an older savepoint would undo the claim, and keep the work that follows it.
      String why = "the transaction has used %s already; claim one key, before anything else";
      throw new TransactionAbortedException("KEY_NOT_FIRST", why.formatted(branch.name));
    }
    branch.startFor("SELECT");
    state.root.tree.used(branch.name);
    String earlier =
        state.isTest
            ? core.setup.testMode.claim(wanted, state.id, state.lockTimeoutMs())
            : insert(core, branch, wanted);
    if (earlier != null) {
      throw new AlreadyDoneException(wanted, earlier);
    }
  }

  private static String insert(Core core, Branch branch, String wanted) {
    Directory.Entry known = core.setup.directory.cached(branch.name);
    try {
      return branch.claim(wanted, known == null ? branch.identity : known.identity());
    } catch (SQLException e) {
      if (!branch.isConflict(e) && !branch.isCancelled(e) && !core.state.isLate()) {
        throw branch.errors.explain(e);
      }
      // A deadlock's victim has not learned what became of the key's holder either.
      ConflictException deadlock = branch.errors.deadlock(e);
      throw new KeyInUseException(deadlock == null ? e : deadlock);
    } catch (RuntimeException e) {
      throw branch.errors.explain(e);
    }
  }
}
