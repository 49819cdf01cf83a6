-- The operations on a consumer group that must be atomic.
-- `retries` maps an entry id to "<Unix time in ms when the retry is due> <history>". The time is 0 once the retry has
-- been delivered. The hash also has the field `redriven` while the group's stream of redriven messages needs polling.
-- Its field `newest` is the id of the newest entry that any consumer has known of. That field outlives a deleted group,
-- but not a loss of the server's data, and a stream that was lost and written again has only later entries.
local stream, retries = KEYS[1], KEYS[2]
local action, group, consumer, visibility = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
local is_redriven, known = ARGV[5] == '1', ARGV[6]
-- The two streams can have an id in common.
local prefix = is_redriven and 'redriven:' or ''

-- A consumer without idem does not extend its entries, so it may still be running one that has been idle for this long.
local FOREIGN_IDLE = 3600000

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)

local function is_idem(name)
  return name:find('^idem%-%x+$') ~= nil
end

-- XCLAIM would otherwise take an entry back from its new owner.
local function owns(id)
  return #redis.call('XPENDING', stream, group, id, id, 1, consumer) == 1
end

-- Makes the entry claimable after `delay`, or after the visibility timeout if that is shorter.
local function hide(id, delay)
  local idle = math.max(visibility - delay, 0)
  redis.call('XCLAIM', stream, group, consumer, 0, id, 'IDLE', idle, 'JUSTID')
end

local function ack(id)
  redis.call('XACK', stream, group, id)
  redis.call('HDEL', retries, prefix .. id)
  if is_redriven then
    redis.call('XDEL', stream, id)
  end
end

-- XCLAIM silently drops a trimmed entry, so such entries are left for `claim` to report.
local function read(id)
  return redis.call('XRANGE', stream, id, id)[1]
end

local actions = { ack = ack }

-- When memory is full, Redis rejects XGROUP CREATE even for an existing group, whose backlog must still drain.
local function exists()
  return not redis.pcall('XPENDING', stream, group, '-', '+', 1).err
end

local function is_later(id, other)
  local millis, sequence = id:match('(%d+)-(%d+)')
  local other_millis, other_sequence = other:match('(%d+)-(%d+)')
  if millis == other_millis then
    return tonumber(sequence) > tonumber(other_sequence)
  end
  return tonumber(millis) > tonumber(other_millis)
end

local function remember(id)
  if is_later(id, redis.call('HGET', retries, 'newest') or '0-0') then
    -- This fails when memory is full.
    redis.pcall('HSET', retries, 'newest', id)
  end
end

-- Returns the state of a group that does not exist, after creating it if that repeats no entry.
local function create(start)
  if redis.call('XRANGE', stream, '-', redis.call('HGET', retries, 'newest') or known, 'COUNT', 1)[1] then
    return 'deleted'
  elseif start == '' then
    return 'missing'
  end
  redis.call('XGROUP', 'CREATE', stream, group, start, 'MKSTREAM')
  return 'created'
end

-- `start` is where to create a missing group, or empty to forbid that. Returns the group's state, the id of the newest
-- entry, and the server's uptime in seconds. The ACL may deny the last two.
function actions.join(start)
  local state = exists() and 'exists' or create(start)
  local newest = redis.pcall('XREVRANGE', stream, '+', '-', 'COUNT', 1)
  local info = redis.pcall('INFO', 'server')
  local uptime = type(info) == 'string' and tonumber(info:match('uptime_in_seconds:(%d+)'))
  return { state, newest.err and '' or newest[1] and newest[1][1] or '0-0', uptime or false }
end

function actions.now()
  return now
end

-- Makes newly redriven entries claimable.
function actions.release()
  local unread = redis.call('XREADGROUP', 'GROUP', group, consumer, 'STREAMS', stream, '>')
  for _, entry in ipairs(unread and unread[1][2] or {}) do
    redis.call('XCLAIM', stream, group, consumer, 0, entry[1], 'TIME', 1, 'RETRYCOUNT', 0, 'JUSTID')
  end
  redis.call('HSET', retries, 'redriven', 1)
end

function actions.extend(id)
  if owns(id) and read(id) then
    hide(id, visibility)
  end
end

function actions.retry(id, delay, history)
  if owns(id) and read(id) then
    -- XCLAIM comes first because Redis lets a script that has already written continue when memory is full.
    hide(id, tonumber(delay))
    redis.call('HSET', retries, prefix .. id, string.format('%.0f %s', now + delay, history))
  end
end

-- Like `overdue`, but scans each of idem's consumers separately. Paging past the entries that the other consumers are
-- still running would keep Redis busy for an hour.
local function overdue_by_consumer(cursor, count)
  local found = {}
  for _, item in ipairs(redis.call('XPENDING', stream, group, 'IDLE', FOREIGN_IDLE, cursor, '+', count)) do
    if not is_idem(item[2]) then
      found[#found + 1] = item
    end
  end
  for _, info in ipairs(redis.call('XINFO', 'CONSUMERS', stream, group)) do
    local name, pending = info[2], info[4]
    if pending > 0 and is_idem(name) then
      for _, item in ipairs(redis.call('XPENDING', stream, group, 'IDLE', visibility, cursor, '+', count, name)) do
        found[#found + 1] = item
      end
    end
  end
  table.sort(found, function(first, second) return is_later(second[1], first[1]) end)
  for index = #found, tonumber(count) + 1, -1 do
    found[index] = nil
  end
  return found
end

-- Returns the first `count` pending entries from `cursor` that have been idle for long enough to be taken over.
local function overdue(cursor, count)
  local pending = redis.call('XPENDING', stream, group, 'IDLE', visibility, cursor, '+', count)
  for _, item in ipairs(pending) do
    local owner, idle = item[2], item[3]
    if idle < FOREIGN_IDLE and not is_idem(owner) then
      return overdue_by_consumer(cursor, count)
    end
  end
  return pending
end

-- Returns the next cursor, the claimed entries, the number of pending entries that were trimmed, and whether the group
-- has redriven messages. Unless `trusts_idle_times` is 1, it claims only retries and newly redriven entries.
function actions.claim(cursor, count, trusts_idle_times)
  local pending = overdue(cursor, count)
  local claimed, trimmed = {}, 0
  for _, item in ipairs(pending) do
    local id, owner, deliveries = item[1], item[2], item[4]
    local entry = read(id)
    local due, history = (redis.call('HGET', retries, prefix .. id) or ''):match('^(%d+) (.*)$')
    local is_retry = due and due ~= '0'
    if not entry then
      ack(id)
      trimmed = trimmed + 1
    elseif due and tonumber(due) > now then
      hide(id, due - now)
    elseif is_retry or deliveries == 0 or trusts_idle_times == '1' then
      -- A retry restarts the count, and a consumer that claims its own entry has not crashed.
      local crashes = is_retry and 0 or math.max(deliveries - (owner == consumer and 1 or 0), 0)
      redis.call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', crashes + 1, 'JUSTID')
      if is_retry then
        redis.call('HSET', retries, prefix .. id, '0 ' .. history)
      end
      claimed[#claimed + 1] = { id, entry[2], history or '', crashes }
    end
  end
  local next_cursor = #pending == tonumber(count) and '(' .. pending[#pending][1] or '-'
  return { next_cursor, claimed, trimmed, redis.call('HGET', retries, 'redriven') and 1 or 0 }
end

-- Removes this consumer and crashed ones. Deleting a consumer that has pending entries would lose them.
function actions.leave()
  for _, info in ipairs(redis.call('XINFO', 'CONSUMERS', stream, group)) do
    local name, pending, idle = info[2], info[4], info[6]
    if pending == 0 and (name == consumer or (is_idem(name) and idle > visibility)) then
      -- Redis 6.2 rejects this when memory is full. The next consumer to leave cleans up instead.
      redis.pcall('XGROUP', 'DELCONSUMER', stream, group, name)
    end
  end
end

if not is_redriven then
  remember(known)
elseif not exists() then
  redis.pcall('XGROUP', 'CREATE', stream, group, 0, 'MKSTREAM')
end
local reply = actions[action](unpack(ARGV, 7))
if is_redriven and #redis.call('XPENDING', stream, group, '-', '+', 1) == 0 then
  redis.call('HDEL', retries, 'redriven')
  actions.leave()
end
return reply
