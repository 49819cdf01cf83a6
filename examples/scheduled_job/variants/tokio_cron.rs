// To use tokio-cron-scheduler, add this to `job.rs`, and call it instead of `follow`.
// It needs `tokio-cron-scheduler = "0.15"`, `croner = "3"` and `chrono-tz = "0.10"`.

async fn start_scheduler(expression: &str, zone: chrono_tz::Tz) -> Result<()> {
    use chrono::SubsecRound as _;

    let parser = croner::parser::CronParser::builder().dom_and_dow(true).build();
    let schedule = parser.parse(expression)?;
    // croner keeps fractions of a second, which would give each replica its own key.
    let local = move |time: DateTime<Utc>| {
        time.trunc_subsecs(0).with_timezone(&zone).naive_local().and_utc()
    };
    let missed = schedule.iter_after(local(Utc::now() - CATCH_UP));
    let fire = move |_, _| {
        let now = local(Utc::now());
        let latest = schedule.find_previous_occurrence(&now, true).expect("an earlier tick");
        let next = schedule.find_next_occurrence(&now, false).expect("a later tick");
        let tick = if next - now < now - latest { next } else { latest };
        Box::pin(try_tick(report, tick.naive_utc())) as _
    };

    let scheduler = tokio_cron_scheduler::JobScheduler::new().await?;
    let job = tokio_cron_scheduler::Job::new_async_tz(expression, zone, fire)?;
    scheduler.add(job).await?;
    scheduler.start().await?;

    for tick in missed.take_while(|tick| *tick <= local(Utc::now())) {
        tokio::spawn(try_tick(report, tick.naive_utc()));
    }
    Ok(())
}
