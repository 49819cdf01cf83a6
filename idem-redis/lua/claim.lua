-- claim: win the right to run, or say why not. The same decisions as protocol/claim.rs.
--
-- KEYS[1]  the identity's record
-- ARGV[1]  the record of this claim, were it the first: its fence is the least to hand out
-- ARGV[2]  how long an unfinished claim is remembered, in ms
-- ARGV[3]  lease: the most that a conflict is told to wait, in ms
-- ARGV[4]  what to do about an attempt whose lease ran out: 'rerun' 'refuse' 'recover'
-- ARGV[5]  no attempt follows after this many, as digits; '' if any number may
-- ARGV[6]  how long an unknown outcome is remembered, in ms
--
-- Replies: {'acquired', record} {'in_flight', ms left} {'replay', record} 'mismatch' 'stale'
--          {'unknown', record} 'exhausted' {'corrupt', word}

-- include record.lua

local LAST_FENCE = 'Ezzzzzzzzzz'
local LAST_ATTEMPT = 'zzz'

-- The number after the one that `digits` spells. On text, since a Lua number loses digits above 2^53.
local function successor(digits)
  local at = #digits
  while at > 0 and string.sub(digits, at, at) == 'z' do
    at = at - 1
  end
  local digit = string.find(DIGITS, string.sub(digits, at, at), 1, true)
  return string.sub(digits, 1, at - 1) .. string.sub(DIGITS, digit + 1, digit + 1) .. string.rep('-', #digits - at)
end

-- The record of a claim that follows another: its fence above that one's and not below what is proposed, one attempt
-- more. nil where there is no greater fence.
local function followed_by(raw, proposed, origin)
  local fence, attempt = string.sub(raw, 5, 15), string.sub(raw, 16, 18)
  if fence == LAST_FENCE then
    return nil
  end
  fence = successor(fence)
  if below(fence, string.sub(proposed, 5, 15)) then
    fence = string.sub(proposed, 5, 15)
  end
  if attempt ~= LAST_ATTEMPT then
    attempt = successor(attempt)
  end
  return string.sub(proposed, 1, 4) .. fence .. attempt .. string.sub(proposed, 19, 75) .. origin
end

local key, proposed, ttl, lease = KEYS[1], ARGV[1], ARGV[2], tonumber(ARGV[3])
local on_crash, most, unknown_ttl = ARGV[4], ARGV[5], ARGV[6]
local reply, record, life = 'acquired', proposed, ttl

local raw = translate_origin(redis.call('GET', key))
if raw then
  local wrong = damage(raw)
  if wrong then
    return {'corrupt', wrong}
  end

  local state, origin = string.sub(raw, 2, 2), string.sub(raw, 76)
  local own = string.sub(raw, 41, 62) == string.sub(proposed, 41, 62)
  local bound = string.sub(raw, 4, 4) ~= '-' and string.sub(raw, 19, 40) ~= ANY_ARGUMENTS
  if bound and string.sub(raw, 19, 40) ~= string.sub(proposed, 19, 40) then
    return 'mismatch'
  end
  if state == 'C' or state == 'F' then
    return {'replay', raw}
  end
  if state == 'I' and own and string.sub(raw, 63, 75) ~= WITHDRAWN_FLOOR then
    return {'acquired', raw}
  end
  if state ~= 'U' and own then
    return 'stale'
  end
  if state == 'U' and (own or on_crash ~= 'recover') then
    return {'unknown', raw}
  end

  if state == 'I' then
    local left = lease_left(key, raw)
    if not left then
      return {'corrupt', 'no_expiry'}
    end
    if left > 0 then
      return {'in_flight', math.min(left, lease)}
    end
  end
  if state == 'U' or (state == 'I' and on_crash == 'recover') then
    origin = 'r'
  elseif state == 'I' and on_crash == 'rerun' and origin ~= 'r' then
    origin = 't'
  elseif state == 'I' then
    -- A recovering claim that crashed leaves the outcome unknown: only a call that can recover may follow.
    reply, record, life = 'unknown', '1U' .. string.sub(raw, 3), unknown_ttl
  end

  if reply == 'acquired' then
    if most ~= '' and not below(string.sub(raw, 16, 18), most) then
      return 'exhausted'
    end
    record = followed_by(raw, proposed, origin)
    if not record then
      return {'corrupt', 'fence_limit'}
    end
  end
end

redis.call('SET', key, record, 'PX', life)
return {reply, record}
