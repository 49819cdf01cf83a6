-- Extends the lease of the caller's claim, by resetting the record's TTL. Mirrors protocol/renew.rs.
--
-- KEYS[1]  the record
-- ARGV[1]  the record that the claim wrote, whose tokens identify the owner
-- ARGV[2]  the TTL of the claim's record, in ms, or 0 to only check that the caller holds the claim
-- ARGV[3]  '1' to restore a record that is absent or predates the claim, else '0'
--
-- Replies:
--   'renewed'          the caller holds the claim
--   'restored'         the server had lost the claim, which is now written again
--   'unknown'          the caller holds the claim, but its outcome has been marked as unknown
--   'absent'           the server has lost the claim, and it was not restored
--   'lost'             another call or an operator has replaced the claim
--   {'corrupt', kind}  the value is not a valid record

local key, claimed_record, ttl = KEYS[1], ARGV[1], ARGV[2]
local may_restore = ARGV[3] == '1'
local restored = claimed_record

local raw = redis.call('GET', key)
local is_held = raw == claimed_record
if raw and not is_held then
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
  is_held = is_held_by(record, claimed)
  if is_held and record.state == UNKNOWN then
    return 'unknown'
  end
  if not is_held then
    if not is_behind(key, record, claimed) then
      return 'lost'
    end
    if record.state == UNKNOWN and claimed.origin ~= RECOVERING then
      return 'absent' -- only a recovering claim may follow an unknown outcome
    end
    -- The stored record may belong to a call that claimed after the failover and then crashed.
    local is_outcome_known = record.state == RELEASED and not follows_takeover(record)
    if not is_outcome_known and not follows_takeover(claimed) then
      restored = encode(claimed, {origin = AFTER_TAKEOVER})
    end
  end
end

if is_held then
  if ttl ~= '0' then
    redis.call('PEXPIRE', key, ttl)
  end
  return 'renewed'
end
if not may_restore then
  return 'absent'
end
redis.call('SET', key, restored, 'PX', ttl)
return 'restored'
