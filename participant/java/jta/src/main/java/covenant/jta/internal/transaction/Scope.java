package covenant.jta.internal.transaction;

import covenant.jta.internal.protocol.Subtree;
import covenant.jta.internal.protocol.Work;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;

/**
 * What belongs to the root of a transaction, or to one of its local children. It changes under the
 * monitor of its {@link Core}.
 */
public final class Scope {
  public enum Phase {
    OPEN,
    /** Its savepoints are being released or rolled back, so nobody may run SQL. */
    ENDING,
    COMMITTED,
    ABORTED
  }

  /** Null for the root. */
  public final Scope parent;

  public final int depth;
  final Work work = new Work();
  public final Subtree tree;
  public final Synchronizations synchronizations;
  public final Map<Object, Object> resources = Collections.synchronizedMap(new HashMap<>());

  /** The calls and the parallel blocks that were begun here, and have not ended. */
  public final Set<Object> unfinished = new HashSet<>();

  public volatile Phase phase = Phase.OPEN;
  public volatile boolean isRollbackOnly;

  public Scope(Scope parent, String name) {
    this.parent = parent;
    this.depth = parent == null ? 0 : parent.depth + 1;
    this.tree = new Subtree(name);
    this.synchronizations = new Synchronizations(parent == null ? null : parent.synchronizations);
  }

  public boolean isOpen() {
    return phase == Phase.OPEN;
  }

  public boolean isWithin(Scope other) {
    return this == other || (parent != null && parent.isWithin(other));
  }

  /** The scope that owns this one's work now: a committed child's work belongs to its parent. */
  public Scope heir() {
    return phase == Phase.COMMITTED ? parent.heir() : this;
  }

  /** Whether the work that is done here can no longer commit. */
  public boolean isMarked() {
    return isRollbackOnly || phase == Phase.ABORTED || (parent != null && parent.isMarked());
  }

  public Object resource(Object key) {
    return parent == null || resources.containsKey(key) ? resources.get(key) : parent.resource(key);
  }

  /** A copy of the work of this scope and its ancestors. */
  Work allWork() {
    Work all = parent == null ? new Work() : parent.allWork();
    all.addAll(work);
    return all;
  }

  public void handToParent() {
    parent.work.addAll(work);
    parent.tree.addChild(tree);
    parent.synchronizations.addAll(synchronizations);
    parent.resources.putAll(resources);
  }
}
