-- complete: finish one's own claim with its result. The same decisions as protocol/complete.rs.
--
-- KEYS[1]  the identity's record
-- ARGV[1]  the record of the claim, as it was written; its token and fence name the owner
-- ARGV[2]  the finished record
-- ARGV[3]  retention: how long it answers repeats, in ms
-- ARGV[4]  '1' if a lost record may be written again: one that is absent, or from before this claim, else '0'
--
-- Replies: 'completed' 'already' 'restored' 'absent' 'lost'
--          {'corrupt', word}

local key, claimed, finished, retention, restore = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local reply = 'completed'

local raw = redis.call('GET', key)
if raw == finished then
  return 'already' -- to the byte: a fence is unique only while its record is there
end
if raw and raw ~= claimed then
  -- Not before: the server defines the functions at each call, and most calls don't need them.
  -- include record.lua
  raw = translate_origin(raw)
  local wrong = damage(raw)
  if wrong == 'unknown_version' then
    return 'lost' -- a newer release wrote it, so another claim came after this one
  end
  if wrong then
    return {'corrupt', wrong}
  end

  local state = string.sub(raw, 2, 2)
  if is_behind(key, raw, claimed) then
    raw = nil -- from before this claim: as good as absent
  elseif (state ~= 'I' and state ~= 'U') or not of_claim(raw, claimed) then
    return 'lost'
  end
end
if not raw then
  if restore ~= '1' then
    return 'absent'
  end
  reply = 'restored'
end

redis.call('SET', key, finished, 'PX', retention)
return reply
