-- Touches a record, so that a WAIT on this connection covers it. Mirrors protocol/confirm.rs.
--
-- WAIT covers only the writes of its own connection. The touch follows the original write in the replication stream
-- and in the AOF, so waiting for it covers both. It keeps the TTL, and works when memory is full.
--
-- KEYS[1]  the record
-- ARGV[1]  a pattern for the expected version and state
-- ARGV[2]  the fencing token
-- ARGV[3]  the claim's owner token, or '' to accept any
--
-- Replies:
--   'touched'  the record still holds the write
--   'changed'  it does not

-- include record.lua

local key, state_pattern, fence, token = KEYS[1], ARGV[1], ARGV[2], ARGV[3]

local raw = redis.call('GET', key)
if not raw or not string.find(raw, state_pattern) or not has_tokens(raw, fence, token) then
  return 'changed'
end

local ttl_left = redis.call('PTTL', key)
if ttl_left > 0 then
  redis.call('PEXPIRE', key, ttl_left)
elseif ttl_left == -1 then
  redis.call('SET', key, raw) -- an operator has removed the TTL
else
  return 'changed'
end
return 'touched'
