package covenant.bench;

import com.arjuna.ats.internal.arjuna.objectstore.hornetq.HornetqObjectStoreAdaptor;
import com.arjuna.ats.internal.jta.transaction.arjunacore.TransactionSynchronizationRegistryImple;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import io.agroal.narayana.NarayanaTransactionIntegration;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.postgresql.xa.PGXADataSource;

/** Narayana over Agroal, as in Quarkus. Every decision is on disk before a database commits. */
final class OnNarayana extends Application {
  private static final String JOURNAL = "HornetqJournalEnvironmentBean.";

  OnNarayana(Path log, boolean hasJournal) throws IOException {
    setDefault("CoreEnvironmentBean.nodeIdentifier", "bench");
    setDefault("CoordinatorEnvironmentBean.transactionStatusManagerEnable", false);
    // Preparing the branches at once pays only where the disk is slower than a change of threads.
    setDefault("CoordinatorEnvironmentBean.asyncPrepare", Boolean.getBoolean("bench.slowDisk"));
    for (String store : new String[] {"", "communicationStore.", "stateStore."}) {
      setDefault("ObjectStoreEnvironmentBean." + store + "objectStoreDir", log);
    }
    if (hasJournal) {
      String adaptor = HornetqObjectStoreAdaptor.class.getName();
      setDefault("ObjectStoreEnvironmentBean.objectStoreType", adaptor);
      setDefault(JOURNAL + "storeDir", log.resolve("journal"));
      setDefault(JOURNAL + "syncWrites", true);
      // A record whose deletion is lost only makes recovery repeat a commit.
      setDefault(JOURNAL + "syncDeletes", false);
      // With the default of 500, a commit waits up to 2 ms for others to join it.
      setDefault(JOURNAL + "bufferFlushesPerSecond", 4_000);
      // Without libaio, Narayana warns and uses ordinary writes.
      unpackNativeLibrary();
      setDefault(JOURNAL + "asyncIO", true);
      setDefault(JOURNAL + "maxIO", 500);
    }
    transactions = com.arjuna.ats.jta.TransactionManager.transactionManager();
  }

  /** Artemis ships its bridge to libaio in a jar, but looks for it only on java.library.path. */
  private static void unpackNativeLibrary() throws IOException {
    String name = "libartemis-native-64.so";
    try (InputStream library = OnNarayana.class.getResourceAsStream("/lib/linux-x86_64/" + name)) {
      Files.copy(library, Path.of(Main.variable("BENCH_DIRECTORY"), name));
    }
  }

  @Override
  DataSource pool(String database, int size) throws SQLException {
    var settings = new AgroalDataSourceConfigurationSupplier();
    var registry = new TransactionSynchronizationRegistryImple();
    settings
        .connectionPoolConfiguration()
        .initialSize(size)
        .minSize(size)
        .maxSize(size)
        .transactionIntegration(new NarayanaTransactionIntegration(transactions, registry))
        .connectionFactoryConfiguration()
        .connectionProviderClass(PGXADataSource.class)
        .jdbcUrl(Databases.url(database))
        .trackJdbcResources(false);
    AgroalDataSource pool = AgroalDataSource.from(settings);
    open.add(pool);
    return pool;
  }
}
