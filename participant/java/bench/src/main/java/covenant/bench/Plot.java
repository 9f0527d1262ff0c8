package covenant.bench;

import static covenant.bench.Report.format;

/** Draws the rates as horizontal bars on one scale, with a group for each concurrency. */
final class Plot {
  private static final int WIDTH = 720;
  private static final int MARGIN = 20;
  private static final int BARS_LEFT = 270;
  private static final int LONGEST_BAR = 380;
  private static final int TOP = 70;
  private static final int ROW = 22;
  private static final int GAP = 16;
  private static final String INK = "fill=\"#1f2328\"";
  private static final String FAINT = "fill=\"#59636e\" font-size=\"12\"";
  private static final String BOLD = INK + " font-weight=\"bold\"";

  private final StringBuilder shapes = new StringBuilder();

  private Plot() {}

  static String svg(Report report) {
    double most =
        report.levels().stream()
            .flatMapToDouble(level -> level.turns.keySet().stream().mapToDouble(level::rate))
            .max()
            .orElseThrow();
    String title =
        report.databases() == 1
            ? "Transactions a second in one PostgreSQL database"
            : "Transfers a second over " + report.databases() + " PostgreSQL databases";
    var plot = new Plot();
    plot.text(MARGIN, 30, BOLD + " font-size=\"17\"", title);
    plot.text(MARGIN, 50, FAINT, "More is better. " + report.conditions() + ".");
    int y = TOP;
    for (Level level : report.levels()) {
      plot.text(MARGIN, y + 13, BOLD, level.concurrency + " at a time");
      for (Side side : level.turns.keySet()) {
        plot.bar(y, side, level.rate(side), most);
        y += ROW;
      }
      y += GAP;
    }
    return format(
        """
        <svg xmlns="http://www.w3.org/2000/svg" width="%1$d" height="%2$d" viewBox="0 0 %1$d %2$d" \
        role="img" font-family="Helvetica, Arial, sans-serif" font-size="13">
        <title>%3$s</title>
        <rect width="%1$d" height="%2$d" rx="6" fill="#ffffff"/>
        %4$s</svg>
        """,
        WIDTH, y, title, plot.shapes);
  }

  private void bar(int y, Side side, double rate, double most) {
    // The bare side is only an outline, because it is a reference and does not survive a crash.
    String paint =
        switch (side) {
          case COVENANT -> "fill=\"#0969da\"";
          case BARE -> "fill=\"none\" stroke=\"#8c959f\" stroke-dasharray=\"3 2\"";
          default -> "fill=\"#8c959f\"";
        };
    String font = side == Side.COVENANT ? BOLD : INK;
    int length = (int) Math.round(LONGEST_BAR * rate / most);
    text(BARS_LEFT - 8, y + 13, font + " text-anchor=\"end\"", side.title);
    String rectangle = "<rect x=\"%d\" y=\"%d\" width=\"%d\" height=\"17\" rx=\"2\" %s/>\n";
    shapes.append(format(rectangle, BARS_LEFT, y, length, paint));
    text(BARS_LEFT + length + 6, y + 13, font, format("%,.0f", rate));
  }

  private void text(int x, int y, String style, String text) {
    shapes.append(format("<text x=\"%d\" y=\"%d\" %s>%s</text>\n", x, y, style, text));
  }
}
