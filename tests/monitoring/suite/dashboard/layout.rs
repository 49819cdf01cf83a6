//! The dashboard's arrangement and colors.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::files::{self, Panel};

#[test]
fn the_first_screen_asks_three_questions_and_all_rows_are_collapsed() {
    let (rows, first): (Vec<_>, Vec<_>) = files::dashboard().panels.into_iter().partition(|panel| panel.kind == "row");
    let top: Vec<_> = first.iter().filter(|panel| panel.place.y == 0).map(|panel| panel.title.as_str()).collect();
    assert_eq!(top, ["Are duplicates being suppressed?", "Are calls conflicting?", "May anything have run twice?"]);
    assert!(first.len() <= 12);
    for row in rows {
        assert!(row.collapsed && !row.panels.is_empty(), "{}", row.title);
        assert!(first.iter().all(|panel| panel.place.y < row.place.y), "{}", row.title);
    }
}

#[test]
fn panels_are_wide_enough_to_read_and_do_not_overlap() {
    let top = files::dashboard().panels;
    for panels in top.iter().map(|row| &row.panels).chain([&top]) {
        let mut taken = BTreeMap::new();
        for Panel { title, place, .. } in panels {
            assert!(place.w >= 8 && place.x + place.w <= 24, "the width of {title}");
            for spot in (place.x..place.x + place.w).flat_map(|x| (place.y..place.y + place.h).map(move |y| (x, y))) {
                assert_eq!(taken.insert(spot, title), None, "{title} covers another at {spot:?}");
            }
        }
    }
}

#[test]
fn every_documented_outcome_has_its_own_color() {
    let page = include_str!("../../../../idem-core/src/metrics.md");
    let section = page.split("\n# ").find(|section| section.starts_with("Outcomes")).unwrap();
    let cells = section.lines().filter_map(|line| line.split('|').nth(1));
    let outcomes: BTreeSet<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();

    let panel = files::panels().into_iter().find(|panel| panel.title == "Calls by outcome").unwrap();
    let overrides = panel.fields["overrides"].as_array().unwrap();
    let at = |path| overrides.iter().filter_map(|it| it.pointer(path)?.as_str()).collect::<BTreeSet<_>>();
    assert_eq!(at("/matcher/options"), outcomes);
    assert_eq!(at("/properties/0/value/fixedColor").len(), outcomes.len());
}

/// Grafana shows a missing value in the color of the base threshold, which is green by default.
#[test]
fn a_stat_without_data_is_gray() {
    for panel in files::panels().into_iter().filter(|panel| panel.kind == "stat") {
        assert_eq!(panel.fields["defaults"]["thresholds"]["steps"][0]["color"], "#6e7079", "{}", panel.title);
        // A range query would show the last value that it finds, however old.
        assert!(panel.targets.iter().all(|target| target.instant), "{}", panel.title);
    }
}
