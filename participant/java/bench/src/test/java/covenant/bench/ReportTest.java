package covenant.bench;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.StringReader;
import java.util.List;
import java.util.Set;
import java.util.stream.LongStream;
import javax.xml.parsers.DocumentBuilderFactory;
import org.junit.jupiter.api.Test;
import org.xml.sax.InputSource;

class ReportTest {
  /** One second with this many transfers, which took 1 ms, 2 ms and so on. */
  private static Level.Turn turn(int transfers) {
    long[] latencies = LongStream.rangeClosed(1, transfers).map(ms -> ms * 1_000_000).toArray();
    return new Level.Turn(1_000_000_000, latencies, new Cpu(30L * transfers, 0, 70L * transfers));
  }

  @Test
  void ratiosAreTakenWithinRoundsAndEveryOutputShowsTheFigures() throws Exception {
    var level = new Level(16);
    for (int[] round : new int[][] {{100, 50}, {100, 400}, {100, 80}}) {
      level.add(Side.COVENANT, turn(round[0]));
      level.add(Side.ATOMIKOS, turn(round[1]));
    }
    var report = new Report(List.of(level), 2, Set.of(Switch.STANDBYS), "15.1", "17", 2);

    String table = report.table().replaceAll(" +", " ");
    assertTrue(table.contains(" 16 covenant 100 50.00 99.00 30 0 70\n"), table);
    assertTrue(table.contains(" 16 atomikos 177 135.00 395.00 30 0 70 1.25 (0.25 to 2.00)"), table);
    assertTrue(table.contains("for everything, synchronous standbys."), table);
    String json = report.json();
    assertTrue(json.contains("\"apart\": false, \"standbys\": true"), json);
    assertTrue(json.contains("\"rate\": 176.7, \"rates_of_rounds\": [50.0, 400.0, 80.0]"), json);
    assertTrue(json.contains("{\"median\": 1.250, \"min\": 0.250, \"max\": 2.000}"), json);

    var svg = new InputSource(new StringReader(Plot.svg(report)));
    var bars =
        DocumentBuilderFactory.newInstance()
            .newDocumentBuilder()
            .parse(svg)
            .getElementsByTagName("rect");
    assertEquals("215", bars.item(1).getAttributes().getNamedItem("width").getNodeValue());
    assertEquals("380", bars.item(2).getAttributes().getNamedItem("width").getNodeValue());
  }
}
