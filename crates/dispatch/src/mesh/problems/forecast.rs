//! The commander's forecast, as notes in `MESH STATUS`.

use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::HOW_TO_PREVENT;
use keyval_messages::node::Forecast;
use keyval_messages::status::Problem;

use super::problem;

pub(super) fn problems(forecast: &Forecast, dictionary: &Dictionary) -> Vec<Problem> {
    let mut found = Vec::new();
    // The dictionary may be newer than the forecast.
    if dictionary.is_packed() {
        if let Some(reason) = &forecast.will_spread {
            let what = format!("the mesh is close to spreading, because {reason}");
            found.push(problem(false, "spread-near", what, HOW_TO_PREVENT));
        }
        if let Some(reason) = &forecast.stays_packed {
            let doing =
                "it spreads when its memory needs that; `keyval ctl config set placement.spread always` spreads it now";
            found.push(problem(false, "stays-packed", format!("the mesh stays packed {reason}"), doing));
        }
    }
    if let Some(shortage) = &forecast.cannot_repair {
        let what = format!("the mesh could not repair the loss of a drone: {shortage}");
        let doing = "ranges would stay on fewer copies until it is replaced; add a drone, or raise memory.max";
        found.push(problem(false, "no-room-for-repair", what, doing));
    }
    found
}

/// What the mesh does about missing copies, if they wait for memory.
pub(super) fn waiting_repair(forecast: &Forecast) -> Option<String> {
    let shortage = forecast.repair_waits.as_ref()?;
    Some(format!("the repair waits, because {shortage}; bring the lost node back, add a drone, or raise memory.max"))
}
