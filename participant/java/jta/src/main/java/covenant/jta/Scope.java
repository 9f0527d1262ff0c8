package covenant.jta;

import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;

/**
 * What belongs to the root of a transaction, or to one of its local children. It changes under the
 * monitor of its {@link Core}.
 */
final class Scope {
  enum Phase {
    OPEN,
    /** Its savepoints are being released or rolled back, so nobody may run SQL. */
    ENDING,
    COMMITTED,
    ABORTED
  }

  /** Null for the root. */
  final Scope parent;

  final int depth;
  final Work work = new Work();
  final Subtree tree;
  final Synchronizations synchronizations;
  final Map<Object, Object> resources = Collections.synchronizedMap(new HashMap<>());

  /** The calls and the parallel blocks that were begun here, and have not ended. */
  final Set<Object> unfinished = new HashSet<>();

  volatile Phase phase = Phase.OPEN;
  volatile boolean isRollbackOnly;

  Scope(Scope parent, String name) {
    this.parent = parent;
    this.depth = parent == null ? 0 : parent.depth + 1;
    this.tree = new Subtree(name);
    this.synchronizations = new Synchronizations(parent == null ? null : parent.synchronizations);
  }

  boolean isOpen() {
    return phase == Phase.OPEN;
  }

  boolean isWithin(Scope other) {
    return this == other || (parent != null && parent.isWithin(other));
  }

  /** The scope that owns this one's work now: a committed child's work belongs to its parent. */
  Scope heir() {
    return phase == Phase.COMMITTED ? parent.heir() : this;
  }

  /** Whether the work that is done here can no longer commit. */
  boolean isMarked() {
    return isRollbackOnly || phase == Phase.ABORTED || (parent != null && parent.isMarked());
  }

  Object resource(Object key) {
    return parent == null || resources.containsKey(key) ? resources.get(key) : parent.resource(key);
  }

  /** A copy of the work of this scope and its ancestors. */
  Work allWork() {
    Work all = parent == null ? new Work() : parent.allWork();
    all.addAll(work);
    return all;
  }

  void handToParent() {
    parent.work.addAll(work);
    parent.tree.addChild(tree);
    parent.synchronizations.addAll(synchronizations);
    parent.resources.putAll(resources);
  }
}
