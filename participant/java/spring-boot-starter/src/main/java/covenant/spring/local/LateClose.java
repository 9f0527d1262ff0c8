package covenant.spring.local;

import covenant.spring.core.Callbacks;
import jakarta.persistence.EntityManager;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.transaction.support.ResourceHolderSynchronization;
import org.springframework.transaction.support.TransactionSynchronization;

/**
 * Takes the place of the callback with which Spring closes an EntityManager before the commit.
 * Hibernate would clean its cache up at that close, and others could then fill it with old rows.
 */
final class LateClose implements TransactionSynchronization {
  private static final int ORDER = EntityManagerFactoryUtils.ENTITY_MANAGER_SYNCHRONIZATION_ORDER;

  private final TransactionSynchronization springs;
  private final EntityManager entities;
  private boolean isBound = true;

  private LateClose(TransactionSynchronization springs, EntityManager entities) {
    this.springs = springs;
    this.entities = entities;
  }

  /** Spring has added its callback right after {@code atOpening}. */
  static void arrange(Callbacks atOpening, EntityManager entities) {
    atOpening.added().stream()
        .filter(one -> one instanceof ResourceHolderSynchronization && one.getOrder() == ORDER)
        .findFirst()
        .ifPresent(springs -> Callbacks.replace(springs, new LateClose(springs, entities)));
  }

  @Override
  public int getOrder() {
    return ORDER;
  }

  @Override
  public void suspend() {
    if (isBound) {
      springs.suspend();
    }
  }

  @Override
  public void resume() {
    if (isBound) {
      springs.resume();
    }
  }

  @Override
  public void flush() {
    if (isBound) {
      springs.flush();
    }
  }

  @Override
  public void beforeCompletion() {
    suspend();
    isBound = false;
  }

  @Override
  public void afterCompletion(int status) {
    EntityManagerFactoryUtils.closeEntityManager(entities);
  }
}
