package covenant.jta.internal.protocol;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.protobuf.ByteString;
import covenant.client.Bounds;
import covenant.v1.DatabaseOuterClass.Receipt;
import covenant.v1.DatabaseOuterClass.Tree;
import covenant.v1.Transaction.Branch;
import covenant.v1.Types.Event;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * What a commit or a receipt names: prepared branches, other operations and events. Whatever cannot
 * be added throws {@link IllegalArgumentException}.
 */
public final class Work {
  private static final int MAX_OPERATIONS = 128;
  private static final int MAX_LISTS_BYTES = 4 << 10;

  /** The shortest list has 88 bytes. */
  public static final int MAX_DATABASES = MAX_LISTS_BYTES / 88;

  private static final ByteString LIST_PREFIX = ByteString.copyFromUtf8(Global.LIST_PREFIX);
  private static final ByteString RESOURCE_LIST_PREFIX =
      ByteString.copyFromUtf8(Global.RESOURCE_LIST_PREFIX);
  private static final ByteString EARLY = ByteString.copyFromUtf8(" early");

  public final List<Event> events = new ArrayList<>();
  public final Map<String, ByteString> operations = new LinkedHashMap<>();

  /** The numbers of the called services' branches, by database. */
  private final Map<String, Set<String>> received = new LinkedHashMap<>();

  public boolean namesParticipants() {
    return hasLists() || !operations.isEmpty();
  }

  public boolean hasLists() {
    return !received.isEmpty();
  }

  /** The databases in which called services have prepared. */
  public Set<String> databases() {
    return received.keySet();
  }

  /** The XA resources whose operation is a list of prepared branches. */
  public List<String> resources() {
    return operations.keySet().stream()
        .filter(to -> operations.get(to).startsWith(RESOURCE_LIST_PREFIX))
        .toList();
  }

  public void addOperation(String participant, ByteString operation) {
    Bounds.checkOperation(participant, operation);
    if (operation.startsWith(LIST_PREFIX)) {
      throw refusal(
          "the operation for %s is a list of branches, and not one of this transaction",
          participant);
    }
    if (operations.containsKey(participant)) {
      ByteString joined = Global.joinResourceLists(operations.get(participant), operation);
      if (joined != null) {
        operations.put(participant, joined);
        return;
      }
      if (operation.startsWith(RESOURCE_LIST_PREFIX)) {
        throw refusal(
            "the transaction has more than %d branches in %s; make fewer calls to services that use it",
            Global.MAX_LISTED_BRANCHES, participant);
      }
      throw refusal(
          "the transaction already has an operation for %s; combine the two into one", participant);
    }
    if (operations.size() >= MAX_OPERATIONS) {
      throw refusal(
          "the transaction already has %d operations, which is the maximum", MAX_OPERATIONS);
    }
    operations.put(participant, operation);
  }

  public void addEvents(List<Event> more) {
    List<Event> all = new ArrayList<>(events);
    all.addAll(more);
    Bounds.checkEvents(all);
    events.addAll(more);
  }

  /** Adds a child's work, whose limits were checked together with this work's as it grew. */
  public void addAll(Work other) {
    events.addAll(other.events);
    other.operations.forEach(this::addOperation);
    other.received.forEach((database, numbers) ->
        received.computeIfAbsent(database, name -> new LinkedHashSet<>()).addAll(numbers));
  }

  /** Adds only a receipt's branches in databases, and returns its other operations. */
  public List<Branch> addListsOf(Receipt receipt, Global whole) {
    List<Branch> others = new ArrayList<>();
    for (Branch branch : receipt.getBranchesList()) {
      List<String> numbers = whole.readList(branch.getOperation());
      if (numbers.isEmpty()) {
        others.add(branch);
      } else {
        received
            .computeIfAbsent(branch.getParticipant(), name -> new LinkedHashSet<>())
            .addAll(numbers);
      }
    }
    return others;
  }

  /**
   * The operation for each participant, as Execute and a receipt carry them.
   *
   * @param own the number of this process's prepared branch in each database
   * @param tree appended to one list if there is room; null for none
   */
  public List<Branch> branches(Global whole, Map<String, String> own, Tree tree) {
    Map<String, Set<String>> lists = new LinkedHashMap<>();
    received.forEach((database, numbers) -> lists.put(database, new LinkedHashSet<>(numbers)));
    own.forEach((database, number) ->
        lists.computeIfAbsent(database, name -> new LinkedHashSet<>()).add(number));
    List<Branch> all = new ArrayList<>();
    int size = 0;
    for (var list : lists.entrySet()) {
      String database = list.getKey();
      if (operations.containsKey(database)) {
        throw refusal(
            "%s has both branches and an operation; a database takes no operation", database);
      }
      if (list.getValue().size() > Global.MAX_LISTED_BRANCHES) {
        throw refusal(
            "the transaction has %d branches in %s; at most %d are possible, so make fewer calls to"
                + " services that use it",
            list.getValue().size(), database, Global.MAX_LISTED_BRANCHES);
      }
      ByteString text = whole.writeList(list.getValue());
      size += text.size();
      all.add(branch(database, text));
    }
    if (size > MAX_LISTS_BYTES) {
      throw refusal(
          "the lists of branches have %d bytes; use fewer databases, for at most %d",
          size, MAX_LISTS_BYTES);
    }
    if (tree != null && !all.isEmpty()) {
      ByteString end = ByteString.copyFromUtf8(" " + Subtree.spell(tree));
      Branch first = Collections.min(all, Comparator.comparing(Branch::getParticipant));
      if (size + end.size() <= MAX_LISTS_BYTES) {
        all.set(
            all.indexOf(first), branch(first.getParticipant(), first.getOperation().concat(end)));
      }
    }
    operations.forEach((participant, operation) -> all.add(branch(participant, operation)));
    return all;
  }

  /**
   * The operations as Execute carries them. The key, which may be null, follows its database's
   * list. Each list asks for an early answer, if there is room for that.
   */
  public static List<Branch> forExecute(List<Branch> branches, String database, String key) {
    List<Branch> all = new ArrayList<>(branches);
    if (key != null) {
      String encoded = Base64.getUrlEncoder().withoutPadding().encodeToString(key.getBytes(UTF_8));
      all.replaceAll(
          one -> one.getParticipant().equals(database) ? with(one, "key:" + encoded) : one);
    }
    if (sizeOfLists(all) > MAX_LISTS_BYTES) {
      throw refusal(
          "the lists of branches and the key have %d bytes; use fewer databases, for at most %d",
          sizeOfLists(all), MAX_LISTS_BYTES);
    }
    List<Branch> early = new ArrayList<>(all);
    early.replaceAll(one -> isList(one) ? with(one, "early") : one);
    return sizeOfLists(early) <= MAX_LISTS_BYTES ? early : all;
  }

  /** Adds each database's attestation to its list, before the word "early", if there is room. */
  public static List<Branch> attested(List<Branch> branches, Map<String, String> attestations) {
    List<Branch> all = new ArrayList<>(branches);
    all.replaceAll(one -> {
      String word = attestations.get(one.getParticipant());
      ByteString list = one.getOperation();
      if (word == null || !list.endsWith(EARLY)) {
        return one;
      }
      ByteString end = ByteString.copyFromUtf8(" " + word).concat(EARLY);
      return branch(
          one.getParticipant(), list.substring(0, list.size() - EARLY.size()).concat(end));
    });
    return sizeOfLists(all) <= MAX_LISTS_BYTES ? all : branches;
  }

  private static boolean isList(Branch branch) {
    return branch.getOperation().startsWith(LIST_PREFIX);
  }

  private static int sizeOfLists(List<Branch> branches) {
    int size = 0;
    for (Branch one : branches) {
      size += isList(one) ? one.getOperation().size() : 0;
    }
    return size;
  }

  /** Appends a word to a list. A missing tree is added: the words must follow one. */
  private static Branch with(Branch list, String word) {
    String text = list.getOperation().toStringUtf8();
    text += (text.contains(" tree:") ? " " : " tree: ") + word;
    return branch(list.getParticipant(), ByteString.copyFromUtf8(text));
  }

  /** The received branches, as requests that have each database once and no overlong list. */
  public List<List<Branch>> toRelease(Global whole) {
    List<List<Branch>> requests = new ArrayList<>();
    int most = Global.MAX_LISTED_BRANCHES;
    for (var list : received.entrySet()) {
      List<String> numbers = List.copyOf(list.getValue());
      for (int start = 0; start < numbers.size(); start += most) {
        if (requests.size() == start / most) {
          requests.add(new ArrayList<>());
        }
        List<String> part = numbers.subList(start, Math.min(numbers.size(), start + most));
        requests.get(start / most).add(branch(list.getKey(), whole.writeList(part)));
      }
    }
    return requests;
  }

  private static Branch branch(String participant, ByteString operation) {
    return Branch.newBuilder().setParticipant(participant).setOperation(operation).build();
  }

  private static IllegalArgumentException refusal(String format, Object... values) {
    return new IllegalArgumentException(format.formatted(values));
  }
}
