package covenant.spring.core;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.BiPredicate;
import java.util.function.Predicate;
import java.util.stream.IntStream;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.proxy.HibernateProxy;
import org.hibernate.type.CollectionType;
import org.hibernate.type.ComponentType;
import org.hibernate.type.Type;

/**
 * One session's object for a row, with the values that need no writing. Hibernate keeps none for a
 * read-only or a closed session.
 */
final class EntityCopy {
  record Row(EntityPersister persister, Object id) {
    Row {
      id = id instanceof byte[] bytes ? ByteBuffer.wrap(bytes) : id;
    }
  }

  /**
   * @param elements null if the collection was not loaded
   */
  private record Contents(List<Object> elements, List<?> keys, boolean isDirty) {
    boolean isLike(Contents now, BiPredicate<Object, Object> isEqual) {
      if (elements == null || now.elements == null) {
        return isDirty == now.isDirty;
      }
      return keys.equals(now.keys)
          && elements.size() == now.elements.size()
          && IntStream.range(0, elements.size())
              .allMatch(i -> isEqual.test(elements.get(i), now.elements.get(i)));
    }
  }

  final Object entity;
  final Row row;

  /** Another session has taken over its changes. */
  boolean isSaved;

  /** Those included a collection, which its own session would write again in any flush. */
  boolean hasSavedCollection;

  /** Another session has written the row, and a flush of this object would undo that. */
  boolean isStale;

  /** Saving it has undone what another session had written. */
  boolean hasOverwritten;

  /** The roles of its lists that another session has written. A flush writes a list anew. */
  final Set<String> staleLists = new HashSet<>();

  /** The attributes to which other sessions have given other values. */
  private final BitSet outdated = new BitSet();

  private Object savedAs;

  private final EntityPersister persister;
  private final Type[] types;
  private final Object[] firstValues;
  private Object[] values;

  /** The collections inside its embedded attributes. */
  private List<List<Contents>> embedded;

  EntityCopy(Object entity, Row row) {
    this.entity = entity;
    this.row = row;
    persister = row.persister;
    types = persister.getPropertyTypes();
    accept();
    firstValues = values;
  }

  /** Its present values need no writing. */
  void accept() {
    values = persister.getValues(entity);
    embedded =
        IntStream.range(0, types.length).mapToObj(i -> collectionsIn(types[i], values[i])).toList();
    Arrays.setAll(values, i -> snapshot(types[i], values[i]));
  }

  /** Another object for its row has taken over its changes. */
  void saveAs(Object other) {
    int[] changes = changes(null);
    savedAs = other;
    Arrays.stream(changes).forEach(outdated::clear);
    isSaved |= changes.length > 0;
    hasSavedCollection |=
        Arrays.stream(changes)
            .anyMatch(i -> types[i].isCollectionType() || !embedded.get(i).isEmpty());
    accept();
  }

  /** Another object for its row was written. The attributes are null if they are not known. */
  void hearOf(Object other, Object[] state, int[] written) {
    for (int i : written == null ? IntStream.range(0, types.length).toArray() : written) {
      boolean agrees = types[i].isCollectionType() || agrees(state, i);
      hasOverwritten |= agrees && other == savedAs && outdated.get(i);
      outdated.set(i, !agrees);
    }
    isStale |= persister.isVersioned() || !outdated.isEmpty();
  }

  /** Whether its own session can write these changes, and undoes nothing by that. */
  boolean canFlush(int[] changes) {
    List<String> roles =
        Arrays.stream(changes)
            .filter(i -> types[i].isCollectionType())
            .mapToObj(i -> ((CollectionType) types[i]).getRole())
            .toList();
    // A session misses a change that restores what it has loaded.
    boolean undoesSave = isSaved && roles.isEmpty() && agrees(firstValues, changes);
    return !isStale && !undoesSave && Collections.disjoint(roles, staleLists);
  }

  private static List<Contents> collectionsIn(Type type, Object value) {
    if (!(type instanceof ComponentType component) || !isValue(value)) {
      return List.of();
    }
    List<Contents> all = new ArrayList<>();
    Object[] parts = component.getPropertyValues(value);
    for (int i = 0; i < parts.length; i++) {
      Type part = component.getSubtypes()[i];
      all.addAll(
          part.isCollectionType() ? List.of(contentsOf(parts[i])) : collectionsIn(part, parts[i]));
    }
    return all;
  }

  private Object snapshot(Type type, Object value) {
    if (type instanceof CollectionType collection) {
      Contents contents = contentsOf(value);
      if (contents.elements != null) {
        contents.elements.replaceAll(
            one -> snapshot(collection.getElementType(persister.getFactory()), one));
      }
      return contents;
    }
    if (!isValue(value)) {
      return value;
    }
    Object copy = type.deepCopy(value, persister.getFactory());
    // A class without equals would always look changed.
    return type.isSame(copy, value) ? copy : value;
  }

  private static boolean isValue(Object value) {
    return value != null && value != LazyPropertyInitializer.UNFETCHED_PROPERTY;
  }

  private static Contents contentsOf(Object value) {
    if (value instanceof PersistentCollection<?> lazy && !lazy.wasInitialized()) {
      return new Contents(null, null, lazy.isDirty());
    }
    if (value == LazyPropertyInitializer.UNFETCHED_PROPERTY) {
      return new Contents(null, null, false);
    }
    List<?> keys = value instanceof Map<?, ?> map ? new ArrayList<>(map.keySet()) : List.of();
    return new Contents(
        elementsOf(value), keys, !(value instanceof PersistentCollection<?> own) || own.isDirty());
  }

  private static List<Object> elementsOf(Object value) {
    List<Object> elements = new ArrayList<>();
    if (value instanceof PersistentCollection<?> lazy && !lazy.wasInitialized()) {
      lazy.queuedAdditionIterator().forEachRemaining(elements::add);
    } else if (value instanceof Map<?, ?> map) {
      elements.addAll(map.values());
    } else if (value instanceof Collection<?> collection) {
      elements.addAll(collection);
    }
    return elements;
  }

  /**
   * The attributes whose changes a flush would write.
   *
   * @param isStored whether an entity has a row, or null to count every change to a collection
   */
  int[] changes(Predicate<Object> isStored) {
    Object[] now = persister.getValues(entity);
    return IntStream.range(0, types.length).filter(i -> hasChanged(i, now[i], isStored)).toArray();
  }

  private boolean hasChanged(int i, Object now, Predicate<Object> isStored) {
    if (!(values[i] instanceof Contents before)) {
      List<Contents> old = embedded.get(i);
      List<Contents> inside = collectionsIn(types[i], now);
      if (old.size() == inside.size()
          && IntStream.range(0, old.size())
              .anyMatch(one -> !old.get(one).isLike(inside.get(one), Objects::equals))) {
        return true;
      }
      return persister.getPropertyUpdateability()[i]
          && values[i] != LazyPropertyInitializer.UNFETCHED_PROPERTY
          && !isEqual(types[i], values[i], now);
    }
    Contents after = contentsOf(now);
    CollectionPersister collection =
        persister
            .getFactory()
            .getMappingMetamodel()
            .getCollectionDescriptor(((CollectionType) types[i]).getRole());
    Type element = ((CollectionType) types[i]).getElementType(persister.getFactory());
    if (before.isLike(after, (one, other) -> isEqual(element, one, other))) {
      // Only Hibernate has the first values of a collection that was loaded later.
      return before.elements == null
          && element.isComponentType()
          && now instanceof PersistentCollection<?> lazy
          && lazy.wasInitialized()
          && lazy.getStoredSnapshot() != null
          && !hasAll(element, elementsOf(lazy.getStoredSnapshot()), elementsOf(lazy));
    }
    if (!collection.hasIndex()
        && before.elements != null
        && after.elements != null
        && counts(before).equals(counts(after))) {
      // It was only sorted.
      return false;
    }
    // The other side of the association has the column, so only a cascade writes something here.
    return isStored == null
        || !collection.isInverse()
        || !elementsOf(now).stream().allMatch(isStored.or(HibernateProxy.class::isInstance))
        || (collection.hasOrphanDelete() && removed(before, now).stream().anyMatch(isStored));
  }

  /** Only a list keeps its order, so that the first comparison is enough. */
  private boolean hasAll(Type element, List<Object> old, List<Object> now) {
    return old.size() == now.size()
        && IntStream.range(0, now.size())
            .allMatch(i ->
                isEqual(element, old.get(i), now.get(i))
                    || old.stream().anyMatch(one -> isEqual(element, one, now.get(i))));
  }

  private static Map<Object, Integer> counts(Contents contents) {
    Map<Object, Integer> counts = new IdentityHashMap<>();
    contents.elements.forEach(one -> counts.merge(one, 1, Integer::sum));
    return counts;
  }

  private static Set<Object> removed(Contents before, Object now) {
    Set<Object> removed = Collections.newSetFromMap(new IdentityHashMap<>());
    removed.addAll(
        elementsOf(
            before.elements == null && now instanceof PersistentCollection<?> lazy
                ? lazy.getStoredSnapshot()
                : before.elements));
    elementsOf(now).forEach(removed::remove);
    return removed;
  }

  private boolean isEqual(Type type, Object one, Object other) {
    return one == other
        || (isValue(one) && isValue(other) && type.isEqual(one, other, persister.getFactory()));
  }

  /** Whether it has the values of another object for its row, in these attributes. */
  boolean agrees(Object[] state, int... attributes) {
    Object[] now = persister.getValues(entity);
    return Arrays.stream(attributes).allMatch(i -> isEqual(types[i], now[i], state[i]));
  }
}
