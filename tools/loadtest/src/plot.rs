//! Draws a comparison as an SVG: transfers a second over concurrency.

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 400.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 640.0;
const TOP: f64 = 50.0;
const BOTTOM: f64 = 340.0;

/// The minimum vertical distance between two line labels.
const LINE_HEIGHT: f64 = 17.0;

/// Colours that colour-blind readers can tell apart.
const COLOURS: [&str; 4] = ["#0072b2", "#999999", "#e69f00", "#d55e00"];

const NAMES: [&str; 4] = ["covenant", "baseline", "bare file", "PostgreSQL"];

/// Draws one line of (concurrency, rate) for each of [`NAMES`].
pub(crate) fn svg(lines: &[Vec<(f64, f64)>; 4], caption: &str) -> String {
    let points = lines.iter().flatten();
    let (widest, most) = points.fold((2.0, 1.0), |(x, y), point| (point.0.max(x), point.1.max(y)));
    let step = step(most);
    let steps = (most / step).ceil();
    let x_of = |concurrency: f64| LEFT + (RIGHT - LEFT) * concurrency.log2() / widest.log2();
    let y_of = |rate: f64| BOTTOM - (BOTTOM - TOP) * rate / (step * steps);
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {HEIGHT}' font-family='sans-serif' \
         font-size='13' fill='#333'>\n<rect width='{WIDTH}' height='{HEIGHT}' fill='#fff'/>\n"
    );
    let title = "Durable transfers per second, by number of concurrent transfers";
    svg += &text(LEFT, 24.0, "font-size='15'", title);
    for rate in (0..=steps as u32).map(|number| step * f64::from(number)) {
        svg += &format!("<path d='M{LEFT} {:.1}H{RIGHT}' stroke='#ddd'/>", y_of(rate));
        svg += &text(LEFT - 8.0, y_of(rate) + 4.0, "text-anchor='end'", rate);
    }
    for &(at, _) in &lines[0] {
        svg += &text(x_of(at), BOTTOM + 20.0, "text-anchor='middle'", at);
    }
    let mut labels = Vec::new();
    for ((line, name), colour) in lines.iter().zip(NAMES).zip(COLOURS) {
        let mut path = String::new();
        for (x, y) in line.iter().map(|&(at, rate)| (x_of(at), y_of(rate))) {
            path += &format!(" {x:.1} {y:.1}");
            svg += &format!("<circle cx='{x:.1}' cy='{y:.1}' r='3.5' fill='{colour}'/>\n");
        }
        svg += &format!("<path d='M{path}' fill='none' stroke='{colour}' stroke-width='2.5'/>\n");
        labels.extend(line.last().map(|&(at, rate)| (at, rate, name, colour)));
    }
    labels.sort_by(|one, other| other.1.total_cmp(&one.1));
    let mut y = 0.0;
    for (at, rate, name, colour) in labels {
        y = f64::max(y_of(rate) + 4.0, y + LINE_HEIGHT);
        svg += &text(x_of(at) + 10.0, y, &format!("fill='{colour}'"), name);
    }
    svg + &text(LEFT, HEIGHT - 14.0, "font-size='11' fill='#777'", caption) + "</svg>\n"
}

/// The grid step: 1, 2 or 5 times a power of ten, such that at most six steps reach `most`.
fn step(most: f64) -> f64 {
    let magnitude = 10f64.powf((most / 6.0).log10().floor());
    let fitting = [1.0, 2.0, 5.0, 10.0]
        .into_iter()
        .find(|factor| factor * magnitude * 6.0 >= most);
    magnitude * fitting.unwrap_or(10.0)
}

fn text(x: f64, y: f64, style: &str, words: impl ToString) -> String {
    let words = words.to_string().replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{x:.1}' y='{y:.1}' {style}>{words}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grid_has_round_steps_and_at_most_six() {
        let steps = [6.0, 5_999.0, 49_000.0, 61_000.0].map(step);
        assert_eq!(steps, [1.0, 1_000.0, 10_000.0, 20_000.0]);
    }

    #[test]
    fn a_name_of_a_machine_is_no_markup() {
        assert!(text(0.0, 0.0, "", "A<B & C").contains(">A&lt;B &amp; C<"));
    }
}
