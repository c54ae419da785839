//! Draws charts for `raftline bench --plot`, and for the measurements in `benches` and `examples`.
//!
//! The colours have medium lightness and the background is transparent, so charts are legible on white and on black.

use std::error::Error;
use std::path::Path;

use anyhow::anyhow;
use plotters::coord::Shift;
use plotters::coord::combinators::BindKeyPoints;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

/// The colours of the series, in order.
const COLORS: [RGBColor; 4] = [
    RGBColor(58, 134, 220),
    RGBColor(224, 128, 32),
    RGBColor(46, 160, 90),
    RGBColor(214, 72, 72),
];
const INK: RGBColor = RGBColor(128, 128, 128);

/// An image or a part of it.
pub type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// An error while drawing.
pub type DrawError = Box<dyn Error>;

/// Writes an SVG image of `size` pixels to a file.
///
/// # Errors
/// If the file can't be written, or `content` can't be drawn.
pub fn draw(
    file: &Path,
    size: (u32, u32),
    title: &str,
    content: impl FnOnce(&Area<'_>) -> Result<(), DrawError>,
) -> anyhow::Result<()> {
    let root = SVGBackend::new(file, size).into_drawing_area();
    let drawn = root.titled(title, text(13)).map_err(Into::into).and_then(|area| {
        content(&area)?;
        Ok(root.present()?)
    });
    // `DrawError` is not `Send`.
    drawn.map_err(|error: DrawError| anyhow!("{error}"))
}

/// The scale of the y axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// Starts at 0.
    Linear,
    /// Equal ratios have equal distances; 0 cannot be shown.
    Logarithmic,
}

/// Named series of values that share the positions on the x axis.
pub struct Chart<'a> {
    /// Returns the label of a position on the x axis.
    pub places: &'a dyn Fn(usize) -> String,
    /// The title of the x axis; may be empty.
    pub places_are: &'a str,
    /// Returns the label of a value on the y axis.
    pub values: &'a dyn Fn(f64) -> String,
    /// The title of the y axis.
    pub values_are: &'a str,
    /// The scale of the y axis.
    pub scale: Scale,
    /// The name and values of each series; at most four.
    pub rows: Vec<(&'a str, Vec<f64>)>,
}

impl Chart<'_> {
    /// Draws a line for each series.
    ///
    /// # Errors
    /// If it can't be drawn.
    pub fn lines(&self, area: &Area<'_>) -> Result<(), DrawError> {
        let last = self.len().saturating_sub(1).max(1);
        let (least, most) = (self.least() / 1.5, self.most() * 1.5);
        match self.scale {
            Scale::Linear => self.lines_on(area, last, 0.0..self.most() * 1.1),
            Scale::Logarithmic => {
                let axis = (least..most).log_scale();
                self.lines_on(area, last, axis.with_key_points(round_values(least, most)))
            }
        }
    }

    fn lines_on<Y>(&self, area: &Area<'_>, last: usize, values: Y) -> Result<(), DrawError>
    where
        Y: AsRangedCoord<Value = f64>,
        Y::CoordDescType: ValueFormatter<f64>,
    {
        let mut chart = builder(area).build_cartesian_2d(0..last, values)?;
        chart
            .configure_mesh()
            .axis_style(INK)
            .bold_line_style(INK.mix(0.25))
            .light_line_style(TRANSPARENT)
            .label_style(text(12))
            .x_labels(self.len().clamp(1, 10))
            .x_label_formatter(&|place| (self.places)(*place))
            .y_label_formatter(&|value| (self.values)(*value))
            .x_desc(self.places_are)
            .y_desc(self.values_are)
            .draw()?;
        for ((name, row), color) in self.rows.iter().zip(COLORS) {
            let points = row.iter().copied().enumerate();
            chart
                .draw_series(LineSeries::new(points, color.stroke_width(2)))?
                .label(*name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], color.stroke_width(2)));
        }
        let is_rising = self.rows.iter().any(|(_, row)| row.first() < row.last());
        let position = if is_rising {
            SeriesLabelPosition::UpperLeft
        } else {
            SeriesLabelPosition::UpperRight
        };
        self.legend(&mut chart, position)
    }

    /// Draws a bar for each value, grouped by position, and a horizontal line at `goal`.
    ///
    /// # Errors
    /// If it can't be drawn.
    pub fn bars(&self, area: &Area<'_>, goal: f64) -> Result<(), DrawError> {
        let (count, width) = (self.len() as f64, 0.8 / self.rows.len().max(1) as f64);
        let mut chart = builder(area).build_cartesian_2d(-0.5..count - 0.5, 0.0..self.most() * 1.1)?;
        chart
            .configure_mesh()
            .axis_style(INK)
            .disable_x_mesh()
            .bold_line_style(INK.mix(0.25))
            .light_line_style(TRANSPARENT)
            .label_style(text(12))
            .x_labels(self.len())
            .x_label_formatter(&|place| (self.places)(place.round() as usize))
            .y_label_formatter(&|value| (self.values)(*value))
            .x_desc(self.places_are)
            .y_desc(self.values_are)
            .draw()?;
        for (n, ((name, row), color)) in self.rows.iter().zip(COLORS).enumerate() {
            let bars = row.iter().enumerate().map(|(place, value)| {
                let left = place as f64 - 0.4 + n as f64 * width;
                Rectangle::new([(left, 0.0), (left + width * 0.9, *value)], color.filled())
            });
            chart
                .draw_series(bars)?
                .label(*name)
                .legend(move |(x, y)| Rectangle::new([(x + 4, y - 5), (x + 14, y + 5)], color.filled()));
        }
        let line = [(-0.5, goal), (count - 0.5, goal)];
        chart.draw_series(LineSeries::new(line, INK.stroke_width(2)))?;
        self.legend(&mut chart, SeriesLabelPosition::UpperLeft)
    }

    /// Draws the legend, unless there is only one series, which the axis title describes.
    fn legend<'a, 'b: 'a, C: CoordTranslate>(
        &self,
        chart: &mut ChartContext<'a, SVGBackend<'b>, C>,
        position: SeriesLabelPosition,
    ) -> Result<(), DrawError> {
        if self.rows.len() > 1 {
            chart
                .configure_series_labels()
                .position(position)
                .border_style(INK.mix(0.4))
                .label_font(text(12))
                .draw()?;
        }
        Ok(())
    }

    fn len(&self) -> usize {
        self.rows.iter().map(|(_, row)| row.len()).max().unwrap_or(0)
    }

    fn all(&self) -> impl Iterator<Item = f64> {
        self.rows.iter().flat_map(|(_, row)| row.iter().copied())
    }

    /// The greatest value; always positive, so that the axis is not empty.
    fn most(&self) -> f64 {
        self.all().fold(f64::MIN_POSITIVE, f64::max)
    }

    fn least(&self) -> f64 {
        self.all().fold(self.most(), f64::min)
    }
}

/// The ticks of a logarithmic axis: 1, 2, 5, 10 and so on, or only the powers of ten if the range is wide. Empty if a
/// bound cannot be shown on such an axis.
fn round_values(least: f64, most: f64) -> Vec<f64> {
    if least <= 0.0 || !most.is_finite() {
        return Vec::new();
    }
    let steps: &[f64] = if most / least > 1e3 {
        &[1.0]
    } else {
        &[1.0, 2.0, 5.0]
    };
    let powers = least.log10().floor() as i32..=most.log10().ceil() as i32;
    powers
        .flat_map(|power| steps.iter().map(move |step| step * 10_f64.powi(power)))
        .filter(|value| (least..=most).contains(value))
        .collect()
}

fn builder<'a, 'b>(area: &'a Area<'b>) -> ChartBuilder<'a, 'b, SVGBackend<'b>> {
    let mut builder = ChartBuilder::on(area);
    builder.margin(12).x_label_area_size(36).y_label_area_size(70);
    builder
}

fn text(size: u32) -> TextStyle<'static> {
    ("sans-serif", size).into_font().color(&INK)
}
