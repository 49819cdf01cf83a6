// To use apalis-cron, add this to `job.rs`, and call it instead of `follow`.
// It needs `apalis = "1"`, `apalis-cron = "1"` and `chrono-tz = "0.10"`.

async fn start_scheduler(expression: &str, zone: chrono_tz::Tz) -> Result<()> {
    let schedule: cron::Schedule = expression.parse()?;
    let fire = move |tick: apalis_cron::Tick<_>| {
        let time = DateTime::UNIX_EPOCH + Duration::from_secs(tick.get_timestamp());
        try_tick(report, time.with_timezone(&zone).naive_local())
    };

    let ticks = apalis_cron::CronScheduler::new(schedule.clone()).with_timezone(zone);
    let worker = apalis::prelude::WorkerBuilder::new("reports").backend(ticks);
    tokio::spawn(worker.build(fire).run());

    let now = Utc::now().with_timezone(&zone);
    for tick in schedule.after(&(now - CATCH_UP)).take_while(|tick| *tick <= now) {
        tokio::spawn(try_tick(report, tick.naive_local()));
    }
    Ok(())
}
