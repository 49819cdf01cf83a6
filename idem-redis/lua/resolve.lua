-- Records the outcome of an attempt, as an operator or a job has found it. Mirrors protocol/resolve.rs.
--
-- KEYS[1]  the record
-- ARGV[1]  the fencing token of the attempt
-- ARGV[2]  the resolution: 'finished', 'run_again', 'forget' or 'forget_running'
-- ARGV[3]  for 'finished', a record with the state, codec and payload to store, else ''
-- ARGV[4]  the minimum TTL, in ms
-- ARGV[5]  '1' to set exactly that TTL, else '0'
--
-- Replies:
--   'resolved'         the resolution is applied
--   'running'          the attempt's lease has not expired
--   'changed'          the record has another fencing token, or its outcome is already known
--   'absent'           there is no record
--   {'corrupt', kind}  the value is not a valid record

-- include record.lua

local key, fence, resolution, finished_record, ttl = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local is_exact = ARGV[5] == '1'
local forgets = resolution == 'forget' or resolution == 'forget_running'

local raw = redis.call('GET', key)
if not raw then
  return 'absent'
end
local record, corruption = decode(raw)
if not record then
  return {'corrupt', corruption}
end
if is_tombstone(record) then
  return 'absent'
end
if record.fence ~= fence then
  return 'changed'
end

if record.state == IN_FLIGHT and resolution ~= 'forget_running' then
  local left = lease_left(key, record)
  if not left then
    return {'corrupt', 'no_expiry'}
  end
  if left > 0 then
    return 'running'
  end
end
if record.is_finished and forgets then
  redis.call('DEL', key)
  return 'resolved'
end

local resolved
if resolution == 'finished' then
  local kept = {scheme = record.scheme, fence = fence, attempt = record.attempt, fingerprint = record.fingerprint}
  resolved = encode(split(finished_record), kept)
elseif not record.is_finished then
  resolved = freed(record, fence)
end
-- A known outcome is never replaced, but an earlier copy of this request may have written the same record.
local is_known = record.is_finished or (record.state == RELEASED and resolution == 'finished')
if is_known and resolved ~= record.raw then
  return 'changed'
end

rewrite(key, record, resolved, ttl, is_exact)
return 'resolved'
