//! Applies changes of traffic shifts and drills to the managed state.

use evenkeel_core::model::{Catalog, Drill, DrillCounts, DrillOutcome, RegionName, RetainedShare, Shift, ShiftKind};

use super::{DrillChange, DrillEnd, ManagedDrill, ManagedShift, ManagedState, ShiftChange};
use crate::catalog::json::JsonObject;
use crate::catalog::write::{CatalogWrite, CatalogWriteError};

impl ManagedState {
    pub(in super::super) fn apply_traffic_shift_change(
        &mut self,
        shifting: &ShiftChange,
        revision: u64,
        write: &CatalogWrite,
        catalog: &Catalog,
    ) -> Result<(), CatalogWriteError> {
        let not_found = |message: String| Err(CatalogWriteError::NotFound { message });
        match shifting {
            ShiftChange::Begin {
                region,
                kind,
                to,
                stays_percent,
                duration_ms,
                why,
            } => {
                check_shift_regions(region, to.as_ref(), catalog)?;
                let stays = self.check_new_shift(region, *kind, *stays_percent)?;

                let shift = ManagedShift {
                    kind: *kind,
                    begun: revision,
                    to: to.clone(),
                    stays_percent: stays.percent(),
                    is_returning: false,
                    taken_back: 0,
                    at_ms: write.at_ms,
                    step_ms: write.at_ms,
                    until_ms: duration_ms.map(|duration_ms| write.at_ms.saturating_add(duration_ms)),
                    by: write.by.as_str().to_owned(),
                    why: why.clone(),
                    other: JsonObject::new(),
                };
                self.shifts.insert(region.clone(), shift);
                self.record_drill_end(
                    region,
                    new_stopped_drill_end(write, "traffic of the region was shifted for another reason"),
                );
            }
            ShiftChange::Turn {
                region,
                begun,
                stays_percent,
                is_returning,
                why,
            } => {
                let Some(shift) = self.shifts.get_mut(region).filter(|shift| shift.begun == *begun) else {
                    return not_found(format!(
                        "region \"{region}\" has no shift that began in revision {begun}"
                    ));
                };

                if shift.is_returning && !is_returning {
                    shift.taken_back += 1;
                }
                shift.stays_percent = *stays_percent;
                shift.is_returning = *is_returning;
                shift.step_ms = write.at_ms;
                if let Some(why) = why {
                    shift.why.clone_from(why);
                }
            }
            ShiftChange::End { region, begun } => {
                let is_this_shift = |shift: &ManagedShift| begun.is_none_or(|begun| begun == shift.begun);
                if !self.shifts.get(region).is_some_and(is_this_shift) {
                    return not_found(format!("region \"{region}\" is not shifted"));
                }

                self.shifts.remove(region);
                self.record_drill_end(region, new_stopped_drill_end(write, "an operator ended it"));
            }
        }
        Ok(())
    }

    /// Checks that a shift may begin. Returns the share of the traffic that stays in the region.
    fn check_new_shift(
        &self,
        region: &RegionName,
        kind: ShiftKind,
        stays_percent: u8,
    ) -> Result<RetainedShare, CatalogWriteError> {
        let existing = self.shifts.get(region);
        if kind == ShiftKind::Lost
            && let Some(existing) = existing
        {
            let message = format!(
                "traffic of region \"{region}\" is already shifted ({})",
                existing.kind.name()
            );
            return Err(CatalogWriteError::Conflict { message });
        }

        let Some(stays) = RetainedShare::new(stays_percent).filter(|stays| *stays < RetainedShare::ALL) else {
            let message = format!("the percentage that stays must be from 0 to 99, not {stays_percent}");
            return Err(CatalogWriteError::Conflict { message });
        };

        // A shift by an operator cannot increase the traffic that stays in a failed region.
        if let Some(existing) = existing
            && existing.kind == ShiftKind::Lost
            && let Some(stays_now) = RetainedShare::new(existing.stays_percent)
        {
            return Ok(stays.min(stays_now));
        }
        Ok(stays)
    }

    pub(super) fn apply_traffic_shifts(&self, catalog: &mut Catalog) {
        let shifts = self.shifts.iter().map(|(region, shift)| Shift {
            region: region.clone(),
            stays: RetainedShare::new(shift.stays_percent).unwrap_or(RetainedShare::ALL),
            to: shift.to.clone(),
        });
        catalog.set_shifts(shifts.collect());
    }

    pub(in super::super) fn apply_drill_change(
        &mut self,
        drilling: &DrillChange,
        revision: u64,
        write: &CatalogWrite,
        catalog: &Catalog,
    ) -> Result<(), CatalogWriteError> {
        match drilling {
            DrillChange::Begin {
                region,
                to,
                percent,
                duration_ms,
                scheduled_ms,
            } => {
                check_shift_regions(region, to.as_ref(), catalog)?;
                if let Some((shifted, shift)) = self.shifts.first_key_value() {
                    let message = format!(
                        "traffic of region \"{shifted}\" is shifted ({}); a drill can only begin after that",
                        shift.kind.name()
                    );
                    return Err(CatalogWriteError::Conflict { message });
                }
                if !(1..=Drill::PERCENT_MAX).contains(percent) {
                    let message = format!(
                        "a drill can shift 1 to {} percent of the traffic, not {percent}",
                        Drill::PERCENT_MAX
                    );
                    return Err(CatalogWriteError::Conflict { message });
                }

                let by = write.by.as_str().to_owned();
                let shift = ManagedShift {
                    kind: ShiftKind::Drill,
                    begun: revision,
                    to: to.clone(),
                    stays_percent: 100 - percent,
                    is_returning: false,
                    taken_back: 0,
                    at_ms: write.at_ms,
                    step_ms: write.at_ms,
                    until_ms: Some(write.at_ms.saturating_add(*duration_ms)),
                    by: by.clone(),
                    why: "a drill".to_owned(),
                    other: JsonObject::new(),
                };
                self.shifts.insert(region.clone(), shift);

                let drill = self.drills.entry(region.clone()).or_default();
                drill.scheduled_ms = scheduled_ms.or(drill.scheduled_ms);
                drill.begun = Some(revision);
                drill.at_ms = write.at_ms;
                drill.by = by;
                drill.ended = None;
            }
            DrillChange::End {
                region,
                begun,
                outcome,
                why,
                counts,
            } => {
                let is_this_drill = |shift: &ManagedShift| shift.kind == ShiftKind::Drill && shift.begun == *begun;
                if !self.shifts.get(region).is_some_and(is_this_drill) {
                    let message = format!("region \"{region}\" has no drill that began in revision {begun}");
                    return Err(CatalogWriteError::NotFound { message });
                }

                self.shifts.remove(region);
                let end = DrillEnd {
                    at_ms: write.at_ms,
                    outcome: *outcome,
                    why: why.clone(),
                    counts: *counts,
                };
                self.record_drill_end(region, end);
            }
            DrillChange::Skip {
                region,
                scheduled_ms,
                why,
            } => {
                if self.drills.get(region).is_some_and(|drill| drill.ended.is_none()) {
                    let message = format!("a drill of region \"{region}\" is already running");
                    return Err(CatalogWriteError::Conflict { message });
                }

                let ended = DrillEnd {
                    at_ms: write.at_ms,
                    outcome: DrillOutcome::Skipped,
                    why: why.clone(),
                    counts: DrillCounts::default(),
                };
                let drill = ManagedDrill {
                    scheduled_ms: Some(*scheduled_ms),
                    at_ms: write.at_ms,
                    ended: Some(ended),
                    ..ManagedDrill::default()
                };
                self.drills.insert(region.clone(), drill);
            }
        }
        Ok(())
    }

    /// Records the end of a drill, if one is running in the region.
    pub(super) fn record_drill_end(&mut self, region: &RegionName, end: DrillEnd) {
        if let Some(drill) = self.drills.get_mut(region).filter(|drill| drill.ended.is_none()) {
            drill.ended = Some(end);
        }
    }
}

/// Checks that the shifted region and the region that gets its traffic exist and are different.
fn check_shift_regions(
    region: &RegionName,
    to: Option<&RegionName>,
    catalog: &Catalog,
) -> Result<(), CatalogWriteError> {
    for named in std::iter::once(region).chain(to) {
        // A node without a region belongs to the region of the peer that uses it, so the region may exist.
        if !catalog.has_region(named) && catalog.nodes().all(|(_, node)| node.region.is_some()) {
            let message = format!("there is no region \"{named}\": no node and no [[region]] has this name");
            return Err(CatalogWriteError::NotFound { message });
        }
    }

    if to == Some(region) {
        let message = format!("traffic of region \"{region}\" cannot be shifted to itself");
        return Err(CatalogWriteError::Conflict { message });
    }
    Ok(())
}

/// Creates the end of a drill that was stopped early.
fn new_stopped_drill_end(write: &CatalogWrite, why: &str) -> DrillEnd {
    DrillEnd {
        at_ms: write.at_ms,
        outcome: DrillOutcome::Stopped,
        why: why.to_owned(),
        counts: DrillCounts::default(),
    }
}
