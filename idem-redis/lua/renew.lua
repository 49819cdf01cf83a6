-- renew: keep one's own claim for another lease. The same decisions as protocol/renew.rs.
--
-- KEYS[1]  the identity's record
-- ARGV[1]  the record of the claim, as it was written; its token and fence name the owner
-- ARGV[2]  how long an unfinished claim is remembered, in ms; 0 only asks whether the claim is still one's own
-- ARGV[3]  '1' if a lost record may be written again: one that is absent, or from before this claim; else '0'
--
-- Replies: 'renewed' 'restored' 'unknown' 'absent' 'lost'
--          {'corrupt', word}

local key, claimed, ttl, restore = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local reply = 'renewed'

local raw = redis.call('GET', key)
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
  local own = (state == 'I' or state == 'U') and of_claim(raw, claimed)
  if own and state == 'U' then
    return 'unknown'
  end
  if not own then
    if not is_behind(key, raw, claimed) then
      return 'lost'
    end
    local earlier, origin = string.sub(raw, 76), string.sub(claimed, 76)
    if restore ~= '1' or (state == 'U' and origin ~= 'r') then
      return 'absent' -- only a recovering claim may follow an unknown outcome
    end
    -- Written over an earlier claim whose outcome the server does not know: that is not forgotten.
    if (state ~= 'R' or (earlier ~= 'f' and earlier ~= 'n')) and (origin == 'f' or origin == 'n') then
      claimed = string.sub(claimed, 1, 75) .. 'a'
    end
    reply = 'restored'
  end
elseif not raw and restore == '1' then
  reply = 'restored'
elseif not raw then
  return 'absent'
end

if reply == 'renewed' and ttl ~= '0' then
  redis.call('PEXPIRE', key, ttl)
elseif reply == 'restored' then
  redis.call('SET', key, claimed, 'PX', ttl)
end
return reply
