-- The record's header, as the scripts read it; a verb that judges a record includes it.
-- Layout, counted from 1: version 1, state 2, codec 3, scheme 4, fence 5-15, attempt 16-18, fingerprint 19-40;
-- unfinished records also: token 41-62, floor 63-75, origin 76. Numbers are digits that sort as the numbers do.
-- States: I in flight, R released, U unknown, C completed, F failed; the last two are finished.
-- Origins: f fresh, n after a rejection or withdrawal, t takeover, a after a takeover, r recovering.

local DIGITS = '-0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz'
-- The floor of a withdrawn takeover: its lease has expired, and its attempt is no longer counted.
local WITHDRAWN_FLOOR = '9999999999999'
-- The floor of a tombstone: a released record that stands in for a deleted result.
local TOMBSTONE_FLOOR = '9999999999998'
-- The fingerprint that matches every call.
local ANY_ARGUMENTS = '-any-arguments--------'

-- What is wrong with a stored value, as a word; nil where it is a record of format 1.
local function damage(raw)
  if string.find(raw, '^[02-9]') and #raw >= 4 then
    return 'unknown_version'
  end
  local finished = string.find(raw, '^1[CF][%-a-z]') and #raw >= 40
  local unfinished = string.find(raw, '^1[IRU]%-') and #raw == 76
      and string.find(string.sub(raw, 41, 62), '^[%-0-2][%-0-9A-Z_a-z]+$')
      and string.find(string.sub(raw, 63, 75), '^[0-9]+$')
      and string.find(raw, '[fntar]$')
  if not finished and not unfinished then
    return 'unreadable'
  end
  -- Only a released record may be bound to no arguments, and never after an attempt that may have had its effect.
  if string.sub(raw, 4, 4) ~= '1' and not (string.find(raw, '^1R%-%-') and string.find(raw, 'n$')
      and string.sub(raw, 19, 40) == string.rep('-', 22)) then
    return 'unknown_scheme'
  end
  if not string.find(string.sub(raw, 5, 18), '^[%-0-9A-E][%-0-9A-Z_a-z]+$')
      or not string.find(string.sub(raw, 19, 40), '^[%-0-2][%-0-9A-Z_a-z]+$') then
    return 'unreadable'
  end
  return nil
end

-- Whether a readable record is a tombstone, which an operator's request treats as absent.
local function is_tombstone(raw)
  return string.sub(raw, 2, 2) == 'R' and string.sub(raw, 63, 75) == TOMBSTONE_FLOOR
end

-- Whether two unfinished records are of one claim: its fence and its token.
local function of_claim(raw, other)
  return string.sub(raw, 5, 15) == string.sub(other, 5, 15) and string.sub(raw, 41, 62) == string.sub(other, 41, 62)
end

-- Whether a < b, byte by byte: the operator compares by the server's locale, in which `-` may not count at all.
local function below(a, b)
  for at = 1, #a do
    local x, y = string.byte(a, at), string.byte(b, at)
    if x ~= y then
      return x < y
    end
  end
  return false
end

-- What is left of the lease of a record in flight, in ms: over at 0 and less. nil where it never expires.
local function lease_left(key, raw)
  local left = redis.call('PTTL', key)
  return left >= 0 and left - tonumber(string.sub(raw, 63, 75)) or nil
end

-- Whether the server has gone back in time, to before the record `later`, and nobody has come since: after a failover
-- to a replica that had not seen that one. To the owner of that one the record is then as good as absent. A count of
-- zero cannot be compared, because an operator may have reset it, unless nothing under the record had a side effect.
local function is_behind(key, raw, later)
  local state = string.sub(raw, 2, 2)
  local idle = state == 'R' or state == 'U'
  if state == 'I' then
    local left = lease_left(key, raw)
    idle = left and left <= 0
  end
  local comparable = string.sub(raw, 16, 18) ~= '---' or (state == 'R' and string.sub(raw, 76) == 'n')
  return idle and comparable and below(string.sub(raw, 5, 15), string.sub(later, 5, 15))
      and below(string.sub(raw, 16, 18), string.sub(later, 16, 18))
end

-- The record after a person let the next call run. Attempts are counted from 1 again; the fence, the token and an
-- earlier crash stay.
local function freed(raw)
  local origin = string.find(raw, '^1R') and string.sub(raw, 76) or 'a'
  return '1R' .. string.sub(raw, 3, 15) .. '---' .. string.sub(raw, 19, 75) .. origin
end

-- Replaces `raw` with an operator's `record`. The TTL never shrinks unless `ttl` is exact, in which case it is set
-- even if nothing else changes. A record without an expiry gets ten years.
local function rewrite(key, raw, record, ttl, is_exact)
  if record ~= raw then
    local left = is_exact and 0 or redis.call('PTTL', key)
    redis.call('SET', key, record, 'PX', math.max(tonumber(ttl), left < 0 and 315360000000 or left))
  elseif is_exact then
    redis.call('PEXPIRE', key, ttl)
  end
end

-- Rewrites an unfinished record that has an origin letter of the first release, and returns any other value unchanged.
-- Mirrors `translate_origin` in record/wire.rs, which explains the cases.
local function translate_origin(raw)
  if not raw or #raw ~= 76 or not string.find(raw, '^1[IRU]') then
    return raw
  end
  local state, floor, origin = string.sub(raw, 2, 2), string.sub(raw, 63, 75), string.sub(raw, 76)
  if origin == 's' then
    origin = 'a'
  elseif origin == 'd' and state ~= 'R' then
    origin = 'r'
  elseif origin == 'r' and state == 'R' then
    origin = string.sub(raw, 4, 4) == '-' and 'n' or 'f'
  elseif origin == 'r' and state == 'I' and below(floor, '0000302399998') then
    origin = 'f'
  elseif origin == 't' and state == 'R' and string.find(floor, '^[0-9]+$') then
    return '1I' .. string.sub(raw, 3, 62) .. WITHDRAWN_FLOOR .. 't'
  end
  return string.sub(raw, 1, 75) .. origin
end
