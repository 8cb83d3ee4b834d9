//! Writes the SVG elements that plots use.

use std::fmt::Write;

/// Blue, for our own figures.
pub const SWITCHBOARD_COLOR: &str = "#2563eb";
/// Grey, for peers and for grid lines.
pub const PEER_COLOR: &str = "#a8a29e";
/// Red, for limits and warnings.
pub const TARGET_COLOR: &str = "#dc2626";
const TEXT_COLOR: &str = "#1c1917";

/// An SVG file that is being written.
pub struct Svg {
    elements: String,
    width: f64,
    height: f64,
}

/// The SVG `text-anchor`: whether a text starts or ends at its x coordinate.
#[derive(Clone, Copy)]
pub enum TextAnchor {
    /// The text extends to the right.
    Start,
    /// The text extends to the left.
    End,
}

impl Svg {
    /// Begins an image with a white background. All lengths are in pixels.
    pub fn new(width: f64, height: f64) -> Self {
        Self { elements: String::new(), width, height }
    }

    fn push(&mut self, element: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = self.elements.write_fmt(element);
        self.elements.push('\n');
    }

    /// A filled rectangle; `x` and `y` are its top left corner.
    pub fn rect(&mut self, x: f64, y: f64, width: f64, height: f64, fill: &str) {
        self.push(format_args!(
            r#"<rect x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height:.1}" fill="{fill}"/>"#
        ));
    }

    /// A rectangle that shows `tooltip` under the pointer.
    pub fn rect_with_tooltip(&mut self, area: [f64; 4], fill: &str, tooltip: &str) {
        let [x, y, width, height] = area;
        let tooltip = escape(tooltip);
        self.push(format_args!(
            r#"<path d="M{x:.0} {y:.0}h{width:.1}v{height:.0}H{x:.0}" fill="{fill}"><title>{tooltip}</title></path>"#
        ));
    }

    /// A straight line in the colour `stroke`.
    pub fn line(&mut self, from: (f64, f64), to: (f64, f64), stroke: &str) {
        let (x1, y1) = from;
        let (x2, y2) = to;
        self.push(format_args!(
            r#"<line x1="{x1:.1}" y1="{y1:.1}" x2="{x2:.1}" y2="{y2:.1}" stroke="{stroke}"/>"#
        ));
    }

    /// A line through all points, in their order.
    pub fn polyline(&mut self, points: &[(f64, f64)], stroke: &str) {
        let mut text = String::new();
        for (x, y) in points {
            let _ = write!(text, "{x:.1},{y:.1} ");
        }
        let text = text.trim_end();
        self.push(format_args!(
            r#"<polyline points="{text}" fill="none" stroke="{stroke}" stroke-width="1.5"/>"#
        ));
    }

    /// One line of text, which is escaped here; `position` lies on its baseline.
    pub fn text(&mut self, position: (f64, f64), size: u32, anchor: TextAnchor, text: &str) {
        let anchor = match anchor {
            TextAnchor::Start => "start",
            TextAnchor::End => "end",
        };
        let x = position.0;
        let y = position.1;
        let text = escape(text);
        self.push(format_args!(
            r#"<text x="{x:.1}" y="{y:.1}" font-size="{size}" text-anchor="{anchor}" fill="{TEXT_COLOR}">{text}</text>"#
        ));
    }

    /// Returns the whole document.
    pub fn finish(self) -> String {
        let Self { elements, width, height } = self;
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" \
             width=\"{width:.0}\" height=\"{height:.0}\" font-family=\"sans-serif\">\n\
             <rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n{elements}</svg>\n"
        )
    }
}

/// Escapes a text for the content of an SVG or HTML element.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
