//! Draws bar charts as SVG.

use std::path::Path;

use plotters::prelude::*;

use super::results::Spread;

/// Bars that stand beside each other.
pub(super) struct Group {
    pub(super) label: String,
    /// Whose, and how long.
    pub(super) bars: Vec<(String, Spread)>,
}

/// Readable on light and dark pages.
const COLOURS: [RGBColor; 4] =
    [RGBColor(38, 110, 190), RGBColor(214, 96, 60), RGBColor(120, 150, 60), RGBColor(140, 110, 170)];

/// Draws bars with their medians as length and their ends as lines.
pub(super) fn bars(path: &Path, title: &str, unit: &str, groups: &[Group]) -> Result<(), String> {
    draw(path, title, unit, groups).map_err(|error| format!("{}: {error}", path.display()))
}

fn draw(path: &Path, title: &str, unit: &str, groups: &[Group]) -> Result<(), Box<dyn std::error::Error>> {
    let names = names(groups);
    let tallest = groups.iter().flat_map(|group| &group.bars).map(|(_, bar)| bar.most).fold(0.0, f64::max);
    let area = SVGBackend::new(path, (860, 400)).into_drawing_area();
    area.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&area)
        .caption(title, ("sans-serif", 18))
        .margin(10)
        .x_label_area_size(30)
        .y_label_area_size(70)
        .build_cartesian_2d(0.0..groups.len() as f64, 0.0..tallest * 1.1)?;
    let label = |x: &f64| {
        // Labels stand under the middle of their group.
        let place = x.floor() as usize;
        let is_middle = (x - x.floor() - 0.5).abs() < 0.01;
        groups.get(place).filter(|_| is_middle).map_or(String::new(), |group| group.label.clone())
    };
    chart
        .configure_mesh()
        .disable_x_mesh()
        .x_labels(groups.len() * 2 + 1)
        .x_label_formatter(&label)
        .y_desc(unit)
        .draw()?;
    for (place, name) in names.iter().enumerate() {
        let colour = COLOURS[place % COLOURS.len()];
        let width = 0.8 / names.len() as f64;
        let of = |(number, group): (usize, &Group)| {
            let bar = group.bars.iter().find(|(whose, _)| whose == name)?.1;
            let left = number as f64 + 0.1 + width * place as f64;
            Some((left, bar))
        };
        let all: Vec<(f64, Spread)> = groups.iter().enumerate().filter_map(of).collect();
        let rectangle = |(left, bar): &(f64, Spread)| {
            Rectangle::new([(*left, 0.0), (left + width * 0.95, bar.median)], colour.filled())
        };
        chart
            .draw_series(all.iter().map(rectangle))?
            .label(name)
            .legend(move |(x, y)| Rectangle::new([(x, y - 5), (x + 12, y + 5)], colour.filled()));
        let ends = |(left, bar): &(f64, Spread)| {
            let middle = left + width * 0.475;
            PathElement::new(vec![(middle, bar.least), (middle, bar.most)], BLACK)
        };
        chart.draw_series(all.iter().map(ends))?;
    }
    chart.configure_series_labels().background_style(WHITE.mix(0.8)).border_style(BLACK.mix(0.3)).draw()?;
    area.present()?;
    Ok(())
}

/// In the order in which they come first.
fn names(groups: &[Group]) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for (name, _) in groups.iter().flat_map(|group| &group.bars) {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_drawn_under_their_names() {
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
