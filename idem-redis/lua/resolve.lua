-- resolve: say what became of an attempt, as a person or a job found out. The same decisions as protocol/resolve.rs.
--
-- KEYS[1]  the identity's record
-- ARGV[1]  the fence of the attempt that was looked at
-- ARGV[2]  what became of it: 'finished' 'run_again' 'forget' 'forget_running'
-- ARGV[3]  a finished record, of which state, codec and payload count; '' if it did not finish
-- ARGV[4]  the minimum TTL, in ms
-- ARGV[5]  '1' to set exactly that TTL, else '0'
--
-- Replies: 'resolved' 'running' 'changed' 'absent' {'corrupt', word}

-- include record.lua

local key, fence, resolution, ending, ttl = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local is_exact = ARGV[5] == '1'
local forgets = resolution == 'forget' or resolution == 'forget_running'

local raw = translate_origin(redis.call('GET', key))
if not raw then
  return 'absent'
end
local wrong = damage(raw)
if wrong then
  return {'corrupt', wrong}
end
if is_tombstone(raw) then
  return 'absent'
end
if string.sub(raw, 5, 15) ~= fence then
  return 'changed'
end

local state = string.sub(raw, 2, 2)
local is_finished = state == 'C' or state == 'F'
if state == 'I' and resolution ~= 'forget_running' then
  local left = lease_left(key, raw)
  if not left then
    return {'corrupt', 'no_expiry'}
  end
  if left > 0 then
    return 'running'
  end
end
if is_finished and forgets then
  redis.call('DEL', key)
  return 'resolved'
end

local resolved
if resolution == 'finished' then
  resolved = string.sub(ending, 1, 3) .. string.sub(raw, 4, 40) .. string.sub(ending, 41)
elseif not is_finished then
  resolved = freed(raw)
end
-- An earlier request may have written the same record.
if raw ~= resolved and (is_finished or (state == 'R' and resolution == 'finished')) then
  return 'changed'
end

rewrite(key, raw, resolved, ttl, is_exact)
return 'resolved'
