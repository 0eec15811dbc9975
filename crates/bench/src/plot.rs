//! Draws bar charts as SVG.

use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::report::distinct;
use super::results::Spread;

/// Bars that share a label.
pub(super) struct Group {
    pub(super) label: String,
    /// The name of each bar's series, and its length.
    pub(super) bars: Vec<(String, Spread)>,
}

const COLOURS: [RGBColor; 4] =
    [RGBColor(38, 110, 190), RGBColor(214, 96, 60), RGBColor(120, 150, 60), RGBColor(140, 110, 170)];

/// Sizes in pixels.
const WIDTH: u32 = 860;
const GROUP_HEIGHT: u32 = 44;
const FRAME_HEIGHT: u32 = 100;
const LABEL_WIDTH: u32 = 240;

/// Draws horizontal bars from top to bottom. A bar's length is its median, and a line shows its range.
pub(super) fn bars(path: &Path, title: &str, unit: &str, groups: &[Group]) -> Result<(), String> {
    draw(path, title, unit, groups).map_err(|error| format!("{}: {error}", path.display()))
}

fn draw(path: &Path, title: &str, unit: &str, groups: &[Group]) -> Result<(), Box<dyn std::error::Error>> {
    let all_bars = || groups.iter().flat_map(|group| &group.bars);
    let series = distinct(all_bars().map(|(name, _)| name));
    let longest = all_bars().map(|(_, bar)| bar.most).fold(0.0, f64::max);
    let area = SVGBackend::new(path, (WIDTH, FRAME_HEIGHT + GROUP_HEIGHT * groups.len() as u32)).into_drawing_area();
    area.fill(&WHITE)?;
    // Group i lies between -i and -(i + 1). The room to the right of the bars is for the legend.
    let mut chart = ChartBuilder::on(&area)
        .caption(title, ("sans-serif", 20))
        .margin(10)
        .margin_left(LABEL_WIDTH)
        .x_label_area_size(40)
        .build_cartesian_2d(0.0..longest * 1.3, -(groups.len() as f64)..0.0)?;
    chart.configure_mesh().disable_y_mesh().max_light_lines(0).label_style(("sans-serif", 15)).x_desc(unit).draw()?;
    let label_style = TextStyle::from(("sans-serif", 15)).pos(Pos::new(HPos::Right, VPos::Center));
    for (index, group) in groups.iter().enumerate() {
        let (x, y) = chart.backend_coord(&(0.0, -0.5 - index as f64));
        area.draw_text(&group.label, &label_style, (x - 8, y))?;
    }
    let thickness = 0.8 / series.len() as f64;
    for (position, name) in series.into_iter().enumerate() {
        let colour = COLOURS[position % COLOURS.len()];
        let place = |(index, group): (usize, &Group)| {
            let bar = group.bars.iter().find(|(of, _)| of == name)?.1;
            Some((-0.1 - index as f64 - thickness * position as f64, bar))
        };
        let placed: Vec<(f64, Spread)> = groups.iter().enumerate().filter_map(place).collect();
        let rectangle =
            |(top, bar): &(f64, Spread)| Rectangle::new([(0.0, *top), (bar.median, top - thickness)], colour.filled());
        chart
            .draw_series(placed.iter().map(rectangle))?
            .label(name)
            .legend(move |(x, y)| Rectangle::new([(x, y - 5), (x + 12, y + 5)], colour.filled()));
        let range = |(top, bar): &(f64, Spread)| {
            let middle = top - thickness / 2.0;
            PathElement::new(vec![(bar.least, middle), (bar.most, middle)], BLACK)
        };
        chart.draw_series(placed.iter().map(range))?;
    }
    let mut legend = chart.configure_series_labels();
    legend.position(SeriesLabelPosition::UpperRight).label_font(("sans-serif", 15)).background_style(WHITE).draw()?;
    area.present()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_has_its_title_series_and_labels() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("bars.svg");
        let bar = |median| Spread { median, least: median - 1.0, most: median + 1.0 };
        let group = |label: &str| Group {
            label: label.into(),
            bars: vec![("keyval".into(), bar(5.0)), ("redis".into(), bar(8.0))],
        };
        bars(&path, "CPU", "ns", &[group("GET 1"), group("SET 1"), group("SET 16")]).unwrap();
        let text = std::fs::read_to_string(path).unwrap();
        for word in ["CPU", "keyval", "redis", "GET 1", "SET 1", "SET 16"] {
            assert!(text.contains(word), "{word}");
        }
    }
}
