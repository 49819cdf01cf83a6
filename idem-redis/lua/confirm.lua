-- confirm: touch a record so that a WAIT on this connection covers it. Matches as protocol/confirm.rs does.
--
-- WAIT covers only the writes of its own connection. The touch follows the original write in the replication stream
-- and in the AOF, so waiting for it covers both. It keeps the TTL, and works when memory is full.
--
-- KEYS[1]  the identity's record
-- ARGV[1]  a pattern for the expected version and state
-- ARGV[2]  the fencing token
-- ARGV[3]  the claim's token, or '' to accept any
--
-- Replies: 'touched' 'changed'

local key, state, fence, token = KEYS[1], ARGV[1], ARGV[2], ARGV[3]

local raw = redis.call('GET', key)
if not raw or not string.find(raw, state) or string.sub(raw, 5, 15) ~= fence
    or string.sub(raw, 41, 40 + #token) ~= token then
  return 'changed'
end

local ttl = redis.call('PTTL', key)
if ttl > 0 then
  redis.call('PEXPIRE', key, ttl)
elseif ttl == -1 then
  redis.call('SET', key, raw) -- an operator has removed the TTL
else
  return 'changed'
end
return 'touched'
