//! Numbers for people.

pub(super) use mortar_logic::values::duration as seconds;

/// Three digits and a binary unit: `1.24 GiB`.
pub(super) fn bytes(bytes: f64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let (mut value, mut unit) = (bytes, 0);
    while value >= 999.5 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{} {}", short(value), UNITS[unit])
}

/// At most three digits where there is a fraction.
pub(super) fn short(value: f64) -> String {
    match value {
        value if value == value.trunc() || value >= 99.95 => format!("{value:.0}"),
        value if value >= 9.995 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}

/// `850 µs`, `12.0 ms`, `3.20 s`.
pub(super) fn micros(us: u64) -> String {
    match us {
        0..1000 => format!("{us} µs"),
        1000..1_000_000 => format!("{} ms", short(us as f64 / 1e3)),
        _ => format!("{} s", short(us as f64 / 1e6)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        assert_eq!([bytes(0.0), bytes(1536.0), bytes(9.7e9)], ["0 B", "1.50 KiB", "9.03 GiB"]);
        assert_eq!([bytes(1023.0), bytes(100.4 * 1024.0)], ["1.00 KiB", "100 KiB"]);
        assert_eq!([micros(850), micros(12_000), micros(3_200_000)], ["850 µs", "12 ms", "3.20 s"]);
        assert_eq!(
            [seconds(45), seconds(700), seconds(12_000), seconds(400_000)],
            ["45 s", "12 min", "3 h 20 min", "4 days"]
        );
    }
}
