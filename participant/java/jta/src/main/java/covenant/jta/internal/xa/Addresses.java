package covenant.jta.internal.xa;

import java.util.Locale;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/** Finds the servers in the URL of a resource manager, whose syntax is the driver's own. */
public final class Addresses {
  /** Properties may hold secrets. In a list of URLs, they end with their URL. */
  private static final Pattern PROPERTIES = Pattern.compile("[?;=].*?(?=,\\w+://|$)");

  private static final Pattern SERVER =
      Pattern.compile(
          "(?<=//|@|,)(?:[\\w.-]+|\\[[\\w:.]+])(?::\\d+)?(?!://)(?:/[\\w.-]+)?(?=$|[/,:)])");

  private Addresses() {}

  /** Each host, port and database, sorted and with commas between them. Empty if it finds none. */
  public static String of(String url) {
    // A password may have any character, so it must be clear where the login ends.
    int login = Math.max(url.lastIndexOf('@'), 0);
    if (PROPERTIES.matcher(url.substring(0, login)).find()) {
      return "";
    }
    var servers = SERVER.matcher(PROPERTIES.matcher(url.substring(login)).replaceAll("")).results();
    var names = servers.map(one -> one.group().toLowerCase(Locale.ROOT)).distinct().sorted();
    return "%.400s".formatted(names.collect(Collectors.joining(",")));
  }
}
