package covenant.spring.local;

import covenant.jta.CovenantTransactionManager;
import covenant.jta.internal.hooks.ConnectionHook.Owner;
import covenant.spring.core.Sessions;
import covenant.spring.core.SpringTransactions;

/** Shows the thread's parts to the code that both modes share. */
enum LocalSessions implements Sessions {
  ALL;

  @Override
  public boolean areOpen() {
    return !Part.list().isEmpty();
  }

  @Override
  public Runnable suspend() {
    return Part.suspend(part -> true);
  }

  @Override
  public boolean allowChild() {
    return Part.all().allMatch(Part::allowsChild);
  }

  @Override
  public void makeRoomForChild() {
    Part.all().forEach(Part::makeRoomForChild);
  }

  @Override
  public void joinUnprepared(CovenantTransactionManager transactions) {
    if (SpringTransactions.HAS_JPA) {
      JoinedEntities.joinUnprepared(transactions);
    }
  }

  @Override
  public void setUpAsJoined(Runnable step) {
    LocalCalls.begin(Owner.GUEST, step);
  }
}
