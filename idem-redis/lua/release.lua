-- release: give up one's own claim, unfinished. The same decisions as protocol/release.rs.
--
-- KEYS[1]  the identity's record
-- ARGV[1]  the claim's token
-- ARGV[2]  the claim's fence, once its body has begun; '' to withdraw a claim under which nothing ran
-- ARGV[3]  what the body's error says of its effect: 'released' 'unknown' 'rejected'
-- ARGV[4]  how long the released record is remembered, in ms
-- ARGV[5]  how long an unknown outcome is remembered, in ms
--
-- Replies: 'released' 'unknown' 'unchanged' {'corrupt', word}

-- include record.lua

-- The number before the one that `digits` spells, or zero.
local function predecessor(digits)
  local head, last, zeros = string.match(digits, '^(.*)([^%-])(%-*)$')
  if not head then
    return digits
  end
  local digit = string.find(DIGITS, last, 1, true)
  return head .. string.sub(DIGITS, digit - 1, digit - 1) .. string.rep('z', #zeros)
end

local key, token, fence, given_up, ttl, unknown_ttl = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local ran = fence ~= ''

local raw = translate_origin(redis.call('GET', key))
if not raw then
  return 'unchanged'
end
local wrong = damage(raw)
if wrong == 'unknown_version' then
  return 'unchanged'
end
if wrong then
  return {'corrupt', wrong}
end
local state, origin, floor = string.sub(raw, 2, 2), string.sub(raw, 76), tonumber(string.sub(raw, 63, 75))
if (state ~= 'I' and state ~= 'U') or string.sub(raw, 41, 62) ~= token
    or (ran and string.sub(raw, 5, 15) ~= fence) then
  return 'unchanged'
end

-- Whether an earlier attempt may have had its effect. That is never forgotten.
local follows_takeover = origin ~= 'f' and origin ~= 'n'
local reply, record, life
if not ran and (origin == 't' or origin == 'r') then
  -- The next call must find the earlier crash, so the record keeps its state and only the lease ends.
  reply, record, life = 'released', string.sub(raw, 1, 62) .. WITHDRAWN_FLOOR .. origin, ttl
  if state == 'U' then
    reply, life = 'unknown', unknown_ttl
  end
  if record == raw then
    return reply
  end
elseif ran and given_up == 'unknown' then
  reply, record, life = 'unknown', '1U' .. string.sub(raw, 3), unknown_ttl
else
  local bound, next_origin = string.sub(raw, 4, 40), follows_takeover and 'a' or 'f'
  -- Only the claim that bound the key can unbind it: attempt 1, or one that follows a rejection.
  local binds_key = origin == 'n' or (origin == 'f' and string.sub(raw, 16, 18) == '--0')
  if (not ran or given_up == 'rejected') and binds_key then
    bound, next_origin = '-' .. string.sub(raw, 5, 18) .. string.rep('-', 22), 'n'
  end
  reply, record, life = 'released', '1R-' .. bound .. string.sub(raw, 41, 75) .. next_origin, ttl
end
if not ran then
  record = string.sub(record, 1, 15) .. predecessor(string.sub(raw, 16, 18)) .. string.sub(record, 19)
end

local written = redis.pcall('SET', key, record, 'PX', life)
if not written.err then
  return reply
end
local is_full = string.find(written.err, 'OOM', 1, true)
if is_full and not ran then
  -- Redis stops enforcing its memory limit once a script has written, and the new record is no larger than the old one.
  redis.call('PEXPIRE', key, life)
  redis.call('SET', key, record, 'PX', life)
  return reply
end
-- There is no memory for another record. Deleting it frees the key as well; only the attempts are counted anew. If a
-- crash must be remembered, the lease ends now instead, and the next call meets it. An unknown outcome can't be
-- recorded without memory: that is refused, and the caller sends it again.
if is_full and reply == 'released' then
  if not follows_takeover then
    redis.call('DEL', key)
    return 'released'
  end
  if state == 'I' then
    redis.call('PEXPIRE', key, floor)
    return 'released'
  end
end
return written
