-- Finishes the caller's claim, and stores its result. Mirrors protocol/complete.rs.
--
-- KEYS[1]  the record
-- ARGV[1]  the record that the claim wrote, whose tokens identify the owner
-- ARGV[2]  the finished record
-- ARGV[3]  the TTL of the finished record, in ms
-- ARGV[4]  '1' to restore a record that is absent or predates the claim, else '0'
--
-- Replies:
--   'completed'        the result is stored
--   'already'          an earlier copy of this request has stored it
--   'restored'         the server had lost the claim, and the result is stored
--   'absent'           the server has lost the claim, and nothing was written
--   'lost'             another call or an operator has replaced the claim
--   {'corrupt', kind}  the value is not a valid record

local key, claimed_record, finished_record, retention = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local may_restore = ARGV[4] == '1'

local raw = redis.call('GET', key)
-- The whole record is compared, because a fencing token is unique only while its record exists.
if raw == finished_record then
  return 'already'
end
local is_absent = not raw
if raw and raw ~= claimed_record then
  -- The server creates these functions on each call, so they come after the most frequent case.
  -- include record.lua
  local record, corruption = decode(raw)
  if corruption == 'unknown_version' then
    return 'lost' -- a newer release of idem has replaced the caller's claim
  end
  if not record then
    return {'corrupt', corruption}
  end

  local claimed = split(claimed_record)
  is_absent = is_behind(key, record, claimed)
  if not is_absent and not is_held_by(record, claimed) then
    return 'lost'
  end
end

if is_absent and not may_restore then
  return 'absent'
end
local written = redis.pcall('SET', key, finished_record, 'PX', retention)
if written.err then
  if not string.find(written.err, 'OOM', 1, true) then
    return written
  end
  -- The server has reached `maxmemory`, so it rejects SET but still accepts PEXPIRE. It stops enforcing the limit once
  -- a script has written. New claims are still refused, so only the results of running calls can exceed the limit.
  redis.call('PEXPIRE', key, retention)
  redis.call('SET', key, finished_record, 'PX', retention)
end
return is_absent and 'restored' or 'completed'
