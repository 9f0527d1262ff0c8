package covenant.jta.internal.protocol;

import static java.nio.charset.StandardCharsets.UTF_8;

import covenant.v1.DatabaseOuterClass.Receipt;
import covenant.v1.DatabaseOuterClass.Tree;
import covenant.v1.DatabaseOuterClass.TreeNode;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;

/** One node of the tree that {@code covenant tx show} draws, with its children that have ended. */
public final class Subtree {
  static final int MAX_BYTES = 1024;
  private static final int MAX_NAME_BYTES = 64;

  /** A node below the root has at least four bytes, so no more can ever be sent. */
  private static final int MAX_NODES = MAX_BYTES / 4;

  private final String name;
  private final Set<String> participants = new TreeSet<>();
  private final List<TreeNode> below = new ArrayList<>();
  private int events;
  private long omitted;

  public Subtree(String name) {
    this.name = name;
  }

  private static String cut(String name) {
    byte[] bytes = name == null ? new byte[0] : name.getBytes(UTF_8);
    int end = Math.min(bytes.length, MAX_NAME_BYTES);
    while (end < bytes.length && (bytes[end] & 0xC0) == 0x80) {
      end--;
    }
    return new String(bytes, 0, end, UTF_8);
  }

  public synchronized void used(String participant) {
    participants.add(participant);
  }

  public synchronized void emitted() {
    events++;
  }

  public void addChild(Subtree child) {
    add(child.whole());
  }

  public void addCall(String target, Receipt receipt) {
    Tree.Builder called = receipt.getTree().toBuilder();
    if (!isWellFormed(called.getNodesList())) {
      called.clear().addNodesBuilder();
    }
    called.getNodesBuilder(0).setName(cut(target)).setCall(true);
    add(called);
  }

  private static boolean isWellFormed(List<TreeNode> nodes) {
    for (int i = 1; i < nodes.size(); i++) {
      int depth = nodes.get(i).getDepth();
      if (depth < 1 || depth > nodes.get(i - 1).getDepth() + 1) {
        return false;
      }
    }
    return !nodes.isEmpty() && nodes.get(0).getDepth() == 0;
  }

  private synchronized void add(Tree.Builder child) {
    omitted += Integer.toUnsignedLong(child.getOmitted());
    for (TreeNode node : child.getNodesList()) {
      if (below.size() < MAX_NODES) {
        below.add(node.toBuilder().setDepth(node.getDepth() + 1).build());
      } else {
        omitted++;
      }
    }
  }

  private synchronized Tree.Builder whole() {
    return Tree.newBuilder()
        .addNodes(
            TreeNode.newBuilder()
                .setName(cut(name))
                .addAllParticipants(participants)
                .setEvents(events))
        .addAllNodes(below)
        .setOmitted((int) Math.min(omitted, Integer.MAX_VALUE));
  }

  public synchronized boolean hasChildren() {
    return !below.isEmpty();
  }

  /** The message without the nodes that do not fit, or null if it would say nothing. */
  public synchronized Tree message() {
    if (below.isEmpty() && participants.isEmpty() && events == 0) {
      return null;
    }
    Tree.Builder tree = whole();
    while (tree.build().getSerializedSize() > MAX_BYTES) {
      tree.removeNodes(tree.getNodesCount() - 1).setOmitted(tree.getOmitted() + 1);
    }
    return tree.getNodesCount() == 0 ? null : tree.build();
  }

  /** The tree as it is written at the end of a list. */
  static String spell(Tree tree) {
    return "tree:" + Base64.getUrlEncoder().withoutPadding().encodeToString(tree.toByteArray());
  }
}
