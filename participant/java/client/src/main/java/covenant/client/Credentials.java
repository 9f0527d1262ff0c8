package covenant.client;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.IOException;
import java.io.InputStream;
import java.lang.System.Logger.Level;
import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.locks.LockSupport;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManager;
import javax.net.ssl.X509ExtendedTrustManager;

/** Loads the certificates, the key and the token of a client, and again when the files change. */
final class Credentials {
  /** The files are read at most this often, by a thread that is making a call. */
  private static final long POLL_MS = 500;

  /**
   * At the start, a certificate waits this long for its key. A renewal cannot replace both files at
   * once, and a new client has no older pair to use meanwhile.
   */
  private static final long RENEWAL_MS = 1000;

  private static final int MAX_FILE_BYTES = 4 << 20;
  private static final Pattern TOKEN = Pattern.compile("[A-Za-z0-9._~+/-]{1,1024}=*");
  private static final Pattern COMMENTED_OUT = Pattern.compile("(?m)^\\s*#\\s*revoked\\s");

  /** It also finds a line that `echo >>` has joined to the last one, but no date in a comment. */
  private static final Pattern REVOKED =
      Pattern.compile(
          "(?m)(?<!un)revoked[ \\t]+(?!\\d{4}-\\d\\d-\\d\\d(?:\\s|$))"
              + "(\\p{XDigit}[\\p{XDigit}:-]*)(?=[ \\t]*$|[ \\t]+#)");

  private static final System.Logger LOG = System.getLogger(CovenantClient.class.getName());

  /** The files, by the names of their environment variables. */
  enum File {
    COVENANT_TLS_CA("ca.crt"),
    COVENANT_TLS_CERT("tls.crt"),
    COVENANT_TLS_KEY("tls.key"),
    COVENANT_ACCESS_FILE("access"),
    COVENANT_TOKEN_FILE("token");

    final String inDirectory;

    File(String inDirectory) {
      this.inDirectory = inDirectory;
    }
  }

  /** Where the credentials are. A named file overrides the directory's, and must exist. */
  static final class Paths {
    final Map<File, Path> named = new EnumMap<>(File.class);
    Path directory;
    String token;
  }

  /** The contents of the files at one moment. */
  static final class Loaded {
    X509ExtendedTrustManager authorities;
    KeyManager[] keys;
    String token = "";
    Set<BigInteger> revoked = Set.of();
  }

  private final Map<File, Path> paths = new EnumMap<>(File.class);
  private final Set<File> required;
  private final String givenToken;
  private Map<File, String> texts;
  private volatile Loaded current;
  private volatile long lastRead = System.nanoTime();

  Credentials(Paths given) {
    for (File file : given.directory == null ? new File[0] : File.values()) {
      paths.put(file, given.directory.resolve(file.inDirectory));
    }
    paths.putAll(given.named);
    required = Set.copyOf(given.named.keySet());
    givenToken = required.contains(File.COVENANT_TOKEN_FILE) ? null : given.token;
    if (givenToken != null) {
      paths.remove(File.COVENANT_TOKEN_FILE);
    }
    var problems = new ArrayList<String>();
    long deadline = System.nanoTime() + MILLISECONDS.toNanos(RENEWAL_MS);
    while (true) {
      texts = read(problems);
      current = load(new Loaded(), problems);
      boolean lacksPair = texts.containsKey(File.COVENANT_TLS_CERT) && current.keys == null;
      if (!lacksPair || System.nanoTime() - deadline > 0) {
        break;
      }
      problems.clear();
      LockSupport.parkNanos(MILLISECONDS.toNanos(POLL_MS));
    }
    if (!problems.isEmpty()) {
      throw new IllegalArgumentException("TLS_FILES: " + problems.get(0));
    }
  }

  /** The same object for as long as the files are the same. */
  Loaded current() {
    if (System.nanoTime() - lastRead > MILLISECONDS.toNanos(POLL_MS)) {
      lastRead = System.nanoTime();
      reload();
    }
    return current;
  }

  private synchronized void reload() {
    var problems = new ArrayList<String>();
    Map<File, String> seen = read(problems);
    // An interrupt may break the reads, and the files would seem to have changed.
    if (!seen.equals(texts) && !Thread.currentThread().isInterrupted()) {
      texts = seen;
      current = load(current, problems);
      problems.forEach(why -> LOG.log(Level.ERROR, "A changed TLS file was not loaded: " + why));
    }
  }

  private Map<File, String> read(List<String> problems) {
    Map<File, String> read = new EnumMap<>(File.class);
    paths.forEach((file, path) -> {
      try (InputStream in = Files.newInputStream(path)) {
        byte[] bytes = in.readNBytes(MAX_FILE_BYTES + 1);
        if (bytes.length > MAX_FILE_BYTES) {
          throw new IOException("it is larger than " + MAX_FILE_BYTES + " bytes");
        }
        read.put(file, decode(bytes));
      } catch (IOException error) {
        if (required.contains(file) || !(error instanceof NoSuchFileException)) {
          problems.add(path + " cannot be read (" + error + "); correct the path or the file");
        }
      }
    });
    if (givenToken != null) {
      read.put(File.COVENANT_TOKEN_FILE, givenToken);
    }
    return read;
  }

  /** Editors on Windows write byte order marks, and some write UTF-16. */
  private static String decode(byte[] bytes) {
    boolean isWide = bytes.length > 1 && (bytes[0] & 0xfe) == 0xfe;
    return new String(bytes, isWide ? StandardCharsets.UTF_16 : StandardCharsets.UTF_8)
        .replace("\ufeff", "");
  }

  /** An unusable part keeps its old value, so that a half-copied key delays no revocation. */
  private Loaded load(Loaded old, List<String> problems) {
    var loaded = new Loaded();
    loaded.authorities = old.authorities;
    loaded.keys = old.keys;
    loaded.token = old.token;
    try {
      loaded.authorities = Pem.authorities(texts.getOrDefault(File.COVENANT_TLS_CA, ""));
    } catch (GeneralSecurityException unusable) {
      problems.add(
          "https needs the server's authority, and "
              + name(File.COVENANT_TLS_CA)
              + " has no whole certificates in PEM; set COVENANT_TLS_DIR to a directory from"
              + " `covenant pki issue ROLE NAME`");
    }
    String chain = texts.getOrDefault(File.COVENANT_TLS_CERT, "");
    String key = texts.getOrDefault(File.COVENANT_TLS_KEY, "");
    try {
      if (texts.containsKey(File.COVENANT_TLS_CERT) || texts.containsKey(File.COVENANT_TLS_KEY)) {
        loaded.keys = Pem.identity(chain, key);
      }
    } catch (GeneralSecurityException unusable) {
      // The parser's message may quote a secret.
      problems.add(
          "%s and %s must hold a certificate and its key, in PEM without a passphrase; copy both"
              .formatted(name(File.COVENANT_TLS_CERT), name(File.COVENANT_TLS_KEY)));
    }
    String token = texts.get(File.COVENANT_TOKEN_FILE);
    if (token != null && TOKEN.matcher(token.strip()).matches()) {
      loaded.token = token.strip();
    } else if (token != null) {
      problems.add("the token must be one ASCII word, without quotes or a variable's name");
    } else if (problems.isEmpty() && loaded.keys != null) {
      loaded.token = "";
    }
    // Revocations are never lifted, because an emptied or truncated file looks valid.
    loaded.revoked = new HashSet<>(old.revoked);
    String access = texts.getOrDefault(File.COVENANT_ACCESS_FILE, "");
    REVOKED
        .matcher(COMMENTED_OUT.matcher(access).replaceAll("# "))
        .results()
        .forEach(at -> loaded.revoked.add(new BigInteger(at.group(1).replaceAll("[:-]", ""), 16)));
    return loaded;
  }

  private Object name(File file) {
    return paths.containsKey(file) ? paths.get(file) : file.inDirectory;
  }
}
