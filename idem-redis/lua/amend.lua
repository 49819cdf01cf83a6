-- amend: change a record that is in the state that an operator names. The same decisions as protocol/amend.rs.
--
-- KEYS[1]  the identity's record
-- ARGV[1]  the expected state and fence, where U includes an expired lease; '' if no record is expected
-- ARGV[2]  the fence of the amended record
-- ARGV[3]  the record to write if there is none; '' to forget
-- ARGV[4]  the minimum TTL, in ms
-- ARGV[5]  '1' to set exactly that TTL, else '0'
-- ARGV[6]  to forget the arguments and any crash too, the owner token for a tombstone; else ''
--
-- Replies: 'amended' {'already', the record's header} 'running' 'changed' 'absent' {'corrupt', word}

-- include record.lua

local key, expected, fence, first, ttl, is_exact = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5] == '1'
local token = ARGV[6]
local resets = first == '' and token ~= ''

-- Whether the record is what this request, or the same command run earlier, leaves behind.
local function is_applied(raw)
  local follows = string.sub(raw, 5, 15) == fence
  if expected == '' then
    follows = string.sub(raw, 19, 40) == ANY_ARGUMENTS
  end
  if first == '' then
    return follows and string.find(raw, '^1R') and string.sub(raw, 16, 18) == '---'
        and (not resets or string.sub(raw, 4, 4) == '-')
  end
  if not follows or string.sub(raw, 2, 2) ~= string.sub(first, 2, 2) then
    return false
  end
  local same_codec = #raw == 40 or string.sub(raw, 3, 3) == string.sub(first, 3, 3)
  return string.find(raw, '^1U') or same_codec and string.sub(raw, 41) == string.sub(first, 41)
end

local raw = translate_origin(redis.call('GET', key))
local wrong = raw and damage(raw)
if wrong then
  return {'corrupt', wrong}
end
if not raw or is_tombstone(raw) then
  if expected ~= '' or first == '' then
    return 'absent'
  end
  redis.call('SET', key, first, 'PX', ttl)
  return 'amended'
end

local state = string.sub(raw, 2, 2)
if state == 'I' then
  local left = lease_left(key, raw)
  if not left then
    return {'corrupt', 'no_expiry'}
  end
  state = left > 0 and 'I' or 'U'
end
if is_applied(raw) then
  rewrite(key, raw, raw, ttl, is_exact)
  return {'already', string.sub(raw, 1, 76)}
end
local is_expected = state .. string.sub(raw, 5, 15) == expected
if state == 'I' and not (is_expected and first == '') then
  return 'running'
end
if not is_expected then
  return 'changed'
end

if first ~= '' then
  local attempt = string.sub(raw, 16, 18) == '---' and first or raw
  local arguments = string.sub(raw, 4, 4) == '-' and first or raw
  local header = string.sub(first, 1, 15) .. string.sub(attempt, 16, 18) .. string.sub(arguments, 19, 40)
  rewrite(key, raw, header .. string.sub(first, 41), ttl, is_exact)
elseif resets then
  local owner = (state == 'C' or state == 'F') and token .. TOMBSTONE_FLOOR or string.sub(raw, 41, 75)
  -- Redis stops enforcing its memory limit once a script has written, so a full server can forget too.
  local left = redis.call('PTTL', key)
  if left > 0 then
    redis.call('PEXPIRE', key, left)
  end
  rewrite(key, raw, '1R--' .. fence .. string.rep('-', 25) .. owner .. 'n', ttl, is_exact)
elseif state == 'C' or state == 'F' then
  redis.call('DEL', key)
else
  local record = freed(raw)
  rewrite(key, raw, string.sub(record, 1, 4) .. fence .. string.sub(record, 16), ttl, is_exact)
end
return 'amended'
