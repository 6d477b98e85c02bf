// Hides the rows of the schedule form that have no effect with the current values.
// Hidden inputs are still submitted, so they keep their values. A row with an error stays visible.

const ROW = ".form-row, .form-group, .field-row"; // Django's admin and its themes

const form = document.querySelector("#schedule_form");
const inputs = (name) => form.querySelectorAll(`[name="${name}"]`);
const value = (name) => form.elements[name]?.value.trim() ?? "";
const isSet = (name) => !["", "0"].includes(value(name));

const hasRetries = () => isSet("max_attempts") && value("max_attempts") !== "1";
const hasTimeout = () => isSet("run_timeout_seconds") || isSet("total_timeout_seconds");
const isScheduled = () => value("kind") !== "manual";
const catchesUp = () => isScheduled() && value("misfire") === "run_all";
const hasOwnStart = () => value("kind") === "once" || value(`${value("kind")}_frequency`) === "few";
const followsLocalTime = () =>
  value("kind") === "interval" ? value("interval_frequency") === "period" : isScheduled() && value("kind") !== "once";

// The condition for showing each field's row. Fields that share a row are all listed, because Unfold splits it.
const CONDITIONS = {
  starts_at_date: () => isSet("starts_at_date") || isSet("starts_at_time") || (isScheduled() && !hasOwnStart()),
  backoff: hasRetries,
  backoff_delays: hasRetries,
  backoff_longest_seconds: hasRetries,
  backoff_jitter: hasRetries,
  retry_stops_at_next: () => hasRetries() && isScheduled(),
  retry_on: hasRetries,
  give_up_on: hasRetries,
  retry_on_timeout: () => hasRetries() && hasTimeout(),
  auto_pause_minutes: () => isSet("auto_pause_after"),
  max_queued: () => !["queue_one", "replace"].includes(value("overlap")),
  max_recoveries: () => value("delivery") !== "at_most_once",
  lock_level: () => inputs("lock_level").length > 1,
  misfire: isScheduled,
  on_resume: isScheduled,
  catchup_window_seconds: () => isScheduled() && value("misfire") !== "skip",
  catchup_max: catchesUp,
  catchup_per_minute: catchesUp,
  memory_limit_mb: () => value("isolation") === "own",
  spread_by: () => isSet("spread_seconds"),
  spread_key: () => isSet("spread_seconds"),
  gap: followsLocalTime,
  fold: followsLocalTime,
};

function update() {
  for (const [name, applies] of Object.entries(CONDITIONS)) {
    const row = inputs(name)[0]?.closest(ROW);
    row?.classList.toggle("dc-inapplicable", !applies() && !row.querySelector("[aria-invalid]"));
  }
}

if (form) {
  form.addEventListener("input", update);
  // Use onchange: admin popups and Select2 trigger "change" through jQuery, which skips native listeners.
  form.onchange = update;
  update();
}
