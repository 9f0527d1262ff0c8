package covenant.spring.core;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.IntStream;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.proxy.HibernateProxy;
import org.hibernate.type.CollectionType;
import org.hibernate.type.Type;

/**
 * One session's object for a row, with the values that need no writing. Hibernate keeps none for a
 * read-only or a closed session.
 */
final class EntityCopy {
  record Row(EntityPersister persister, Object id) {}

  /**
   * @param elements null if the collection was not loaded
   */
  private record Contents(List<Object> elements, boolean isDirty) {}

  final Object entity;
  final Row row;

  /** Another session has taken over its changes. */
  boolean isSaved;

  /** Another session has written the row, and a flush of this object would undo that. */
  boolean isStale;

  private final EntityPersister persister;
  private final Type[] types;
  private Object[] values;

  EntityCopy(Object entity, Row row) {
    this.entity = entity;
    this.row = row;
    persister = row.persister;
    types = persister.getPropertyTypes();
    accept();
  }

  /** Its present values need no writing. */
  void accept() {
    values = persister.getValues(entity);
    Arrays.setAll(values, i -> snapshot(types[i], values[i]));
  }

  private Object snapshot(Type type, Object value) {
    if (type.isCollectionType()) {
      return contentsOf(value);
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
      return new Contents(null, lazy.isDirty());
    }
    if (value == LazyPropertyInitializer.UNFETCHED_PROPERTY) {
      return new Contents(null, false);
    }
    List<Object> elements = elementsOf(value);
    if (value instanceof Map<?, ?> map) {
      elements.addAll(map.keySet());
    }
    return new Contents(elements, value instanceof PersistentCollection<?> own && own.isDirty());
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
   * @param isStored whether an entity has a row
   */
  int[] changes(Predicate<Object> isStored) {
    Object[] now = persister.getValues(entity);
    return IntStream.range(0, types.length).filter(i -> hasChanged(i, now[i], isStored)).toArray();
  }

  private boolean hasChanged(int i, Object now, Predicate<Object> isStored) {
    if (!(values[i] instanceof Contents before)) {
      return persister.getPropertyUpdateability()[i]
          && values[i] != LazyPropertyInitializer.UNFETCHED_PROPERTY
          && !isEqual(i, values[i], now);
    }
    Contents after = contentsOf(now);
    boolean isSame =
        before.elements == null
            ? before.isDirty == after.isDirty
                && (after.elements == null || now instanceof PersistentCollection)
            : before.elements.equals(after.elements);
    if (isSame) {
      return false;
    }
    CollectionPersister collection =
        persister
            .getFactory()
            .getMappingMetamodel()
            .getCollectionDescriptor(((CollectionType) types[i]).getRole());
    // The other side of the association has the column, so only a cascade writes something here.
    return !collection.isInverse()
        || !elementsOf(now).stream().allMatch(isStored.or(HibernateProxy.class::isInstance))
        || (collection.hasOrphanDelete() && removed(before, now).stream().anyMatch(isStored));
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

  private boolean isEqual(int i, Object one, Object other) {
    return one == other
        || (isValue(one) && isValue(other) && types[i].isEqual(one, other, persister.getFactory()));
  }

  /** Whether it has the values of another object for its row, in these attributes. */
  boolean agrees(Object[] state, int[] attributes) {
    Object[] now = persister.getValues(entity);
    return Arrays.stream(attributes).allMatch(i -> isEqual(i, now[i], state[i]));
  }
}
