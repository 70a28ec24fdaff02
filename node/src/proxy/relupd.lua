-- The parts of relupd's proxy that HAProxy's configuration cannot express. Each thread has its own copy.
-- A route is STATE/SLOT/IP/PORT/UNTIL/READY, and between hosts also /OFFERS/FORWARDS_TO; see docs/internals/proxy.md.

local routes, boot_routes = Map.new("routes.map", Map._str), Map.new("boot.map", Map._str)

local function route_of(app)
    local line = routes:lookup(app) or boot_routes:lookup(app) or ""
    local state, slot, ip, port, lease, ready, failover = line:match("^(%a+)/(%a)/([^/]+)/(%d+)/(%d+)/(%d)(.*)$")
    if not state then return { state = "down" } end
    -- The daemon renews a hold for as long as it lives.
    if (state == "hold" or state == "drain") and os.time() > tonumber(lease) then state = "up" end
    local route = { state = state, slot = slot, ip = ip, port = port, is_ready = ready == "1" }
    route.offers, route.forwards_to = failover:match("^/(%a+)/(%a+)$")
    if routes:lookup(".shutdown") then
        route.is_ready = false
        route.offers = nil
        route.is_shutting_down = true
    end
    return route
end

-- The names of the peers to which this proxy may forward.
local peers = {}

core.register_init(function()
    for name in pairs(core.backends.forwarded and core.backends.forwarded.servers or {}) do
        if name ~= "retry" then peers[#peers + 1] = name end
    end
end)

-- A host without an instance accepts any offer: a peer that only holds requests, or that has the app's own 503 page.
local offers_down_to = {
    healthy = { "healthy" },
    running = { "healthy", "running" },
    any = { "healthy", "running", "holding", "page" },
}

-- Returns the peers with the best offer, that offer, and whether a new worker still waits for a peer's first check.
local function best_peers(txn, app, lowest, tried)
    local offered, is_waiting = {}, false
    for _, peer in ipairs(peers) do
        local is_up = txn.sf:srv_is_up("offers." .. peer .. "/" .. peer) == "1" and txn.sf:srv_is_up("links/" .. peer) == "1"
        if is_up and not tried:find(peer, 1, true) then
            offered[peer] = txn:get_var("proc.offers." .. peer)
            is_waiting = is_waiting or not offered[peer]
        end
    end
    for _, offer in ipairs(offers_down_to[lowest] or {}) do
        local best = {}
        for _, peer in ipairs(peers) do
            if offered[peer] and offered[peer]:find("/" .. app .. "=" .. offer .. "/", 1, true) then best[#best + 1] = peer end
        end
        if #best > 0 then return best, offer, is_waiting end
    end
    return {}, nil, is_waiting
end

-- The lowest offer for which this request goes to a peer. After a failed connection, any running instance is better.
local function lowest_offer(txn, route)
    if txn:get_var("txn.stays") then return nil end
    if txn:get_var("txn.is_retry") and route.forwards_to ~= "any" then return "running" end
    return offers_down_to[route.forwards_to] and route.forwards_to
end

local function tried_peers(txn)
    local names = txn:get_var("txn.is_retry") and txn.http:req_get_headers()["x-forwarded-tried"]
    return names and table.concat(names, ",", 0) or ""
end

local first_check_ms = 3000
local turn = 0

-- Sends a request to a peer, or holds it until a peer or the local instance can take it.
core.register_action("divert", { "http-req" }, function(txn, limit)
    local app, method = txn:get_var("txn.app"), txn.f:method()
    local is_upload = txn.f:fc_http_major() == 2 and method ~= "GET" and method ~= "HEAD"
    local tried = tried_peers(txn)
    local waited = 0
    while waited < tonumber(limit) * 1000 do
        local route = route_of(app)
        local lowest = lowest_offer(txn, route)
        local best, offer, is_waiting = {}, nil, false
        if lowest then best, offer, is_waiting = best_peers(txn, app, lowest, tried) end
        if offer == "healthy" or not is_waiting or waited >= first_check_ms then
            if offer then
                turn = turn + 1
                txn:set_var("txn.peer", best[turn % #best + 1])
            end
            if offer or route.state == "up" or (route.state == "drain" and is_upload) then
                txn:set_var("txn.route", table.concat({ "up", route.slot, route.ip, route.port }, "/"))
                return
            elseif route.state ~= "hold" and route.state ~= "drain" then
                return
            end
        end
        -- The hold for a hot upgrade usually lasts as long as one request.
        local interval = waited < 500 and 20 or 100
        core.msleep(interval)
        waited = waited + interval
    end
end, 1)

-- A peer's limit follows its open requests, so it restricts how fast connections are opened, and not how many stay open.
-- Streams to a peer share the ports of one address with its requests, so each get less than half of them.
local spare_connections, most_connections = 32, 14000

local function limited_peers()
    local limited = {}
    for _, backend in ipairs({ "forwarded", "forwarded.endless" }) do
        for _, peer in ipairs(peers) do
            local server = core.backends[backend].servers[peer]
            limited[#limited + 1] = { server = server, least = server:get_maxconn() }
        end
    end
    return limited
end

-- HAProxy 2.6 lacks get_cur_sess, and get_stats fails in 2.8.0.
local function open_requests(server)
    if server.get_cur_sess then return server:get_cur_sess() end
    return server:get_stats().scur
end

if core.thread == 1 then
    core.register_task(function()
        local limited = limited_peers()
        while #limited > 0 do
            core.sleep(1)
            for _, peer in ipairs(limited) do
                local wanted = open_requests(peer.server) + spare_connections
                local limit = math.min(math.max(peer.least, wanted), most_connections)
                if limit ~= peer.server:get_maxconn() then peer.server:set_maxconn(tostring(limit)) end
            end
        end
    end)
end

local function respond(applet, status, content_type, body)
    applet:set_status(status)
    applet:add_header("content-type", content_type)
    applet:add_header("content-length", tostring(#body))
    applet:add_header("cache-control", "no-store")
    if status == 503 then applet:add_header("retry-after", "30") end
    applet:start_response()
    if applet.method ~= "HEAD" then applet:send(body) end
end

local default_page = [[
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>Temporarily unavailable</title>
<body style="font-family: system-ui, sans-serif; max-width: 32em; margin: 20vh auto; padding: 0 1em">
<h1>Temporarily unavailable</h1>
<p>This site will be back soon. Please try again in a few minutes.</p>
]]

-- Reading a file blocks the proxy, so each page is read at most once a second.
local pages = {}

local function page_of(app)
    local now = os.time()
    if not pages[app] or pages[app].read_at ~= now then
        local file = io.open(app .. ".html", "rb")
        pages[app] = { read_at = now, text = file and file:read("a") or default_page }
        if file then file:close() end
    end
    return pages[app].text
end

core.register_service("unavailable", "http", function(applet)
    respond(applet, 503, "text/html; charset=utf-8", page_of(applet:get_var("txn.app")))
end)

-- Without the daemon, only a connection shows whether the app is running.
local function is_listening(route, timeout)
    local socket = core.tcp()
    socket:settimeout(timeout)
    local connected = socket:connect(route.ip:find(":") and "ipv6@" .. route.ip or route.ip, tonumber(route.port))
    socket:close()
    return connected ~= nil
end

local function is_ready(applet, app)
    local route = route_of(app)
    if not route.is_ready then return false end
    if route.forwards_to == "any" and route.state ~= "maintenance" then
        local _, offer = best_peers(applet, app, "any", "")
        return offer == "healthy" or offer == "holding"
    end
    return route.state ~= "up" or is_listening(route, 2)
end

core.register_service("health", "http", function(applet)
    if is_ready(applet, applet.path:match("[^/]*$")) then
        respond(applet, 200, "text/plain", "ready\n")
    else
        respond(applet, 503, "text/plain", "not ready\n")
    end
end)

-- All peers share one connection to each app in this time. An app that accepts none must not delay the others' offers.
local shared_for, connect_timeout = 0.5, 0.25
local listening = {}

local function was_listening(route)
    local address, clock = route.ip .. "/" .. route.port, core.now()
    local now, known = clock.sec + clock.usec / 1e6, listening[address]
    if not known or math.abs(now - known.at) >= shared_for then
        known = { at = now, result = is_listening(route, connect_timeout) }
        listening[address] = known
    end
    return known.result
end

local function offer_of(app)
    local route = route_of(app)
    if route.is_shutting_down or route.forwards_to == "any" then return "none" end
    if (route.offers == "healthy" or route.offers == "running") and was_listening(route) then return route.offers end
    return (route.state == "down" or route.state == "maintenance") and "page" or "holding"
end

-- Peers cannot use the health URL, because that passes during a hold. Those of relupd 0.6 check /APP/TIER for each app.
core.register_service("offers", "http", function(applet)
    local app, tier = applet.path:match("^/([^/]+)/(%a+)$")
    if app then
        local offer = offer_of(app)
        return respond(applet, (offer == "healthy" or offer == tier) and 200 or 503, "text/plain", "")
    end
    local offers = "/"
    for name in applet:get_var("txn.apps"):gmatch("[^/]+") do
        offers = offers .. name .. "=" .. offer_of(name) .. "/"
    end
    applet:add_header("offers", offers)
    respond(applet, 200, "text/plain", "")
end)

local function decoded(hex) return string.char(tonumber(hex, 16)) end

-- The path as a router reads it: without empty or dot segments, and with letters, digits and -._~ spelled out. An encoded
-- slash stays a part of its segment. A stray % is encoded, so that it forms no new escape with what follows.
core.register_converters("normal_path", function(path)
    path = path:gsub("%%(%x?%x?)", function(hex)
        return #hex < 2 and "%25" .. hex or decoded(hex):match("[%w%-._~]")
    end)
    local segments = {}
    for segment in path:gmatch("[^/]+") do
        if segment == ".." then
            segments[#segments] = nil
        elseif segment ~= "." then
            segments[#segments + 1] = segment
        end
    end
    local is_directory = #segments > 0 and path:find("/%.?%.?$")
    return "/" .. table.concat(segments, "/") .. (is_directory and "/" or "")
end)

-- Whether any web server might take a path for the hidden one, which is in lower case. Servers resolve `..` in different
-- ways, and no browser sends it, so it counts wherever it leads.
core.register_converters("may_mean", function(path, hidden)
    for _ = 1, 3 do path = path:gsub("%%(%x%x)", decoded) end
    path = path:lower()
    if path:find("..", 1, true) and path:find(hidden:match("[^/]*$"), 1, true) then return true end
    local segments = {}
    for segment in path:gsub("[?#%z].*", ""):gmatch("[^/\\]+") do
        segment = segment:match("^[^;%s]*")
        if segment ~= "" and segment ~= "." then segments[#segments + 1] = segment end
    end
    path = "/" .. table.concat(segments, "/")
    -- Some routers accept a format after a dot.
    return path == hidden or (path:sub(1, #hidden + 1) == hidden .. "." and not path:find("/", #hidden + 1, true))
end)

-- Writes the fields of the frontend's log-format. At any other level, HAProxy would also print the line.
local function log_bad_gateway(txn)
    local began = txn:get_var("txn.began")
    if not began then return end
    local host = txn:get_var("txn.host") or "-"
    txn:log(core.debug, table.concat({
        "-", txn.sf:be_name() .. "." .. (txn:get_var("txn.kind") or "-"),
        txn:get_var("txn.app"), 502, txn.f:date(0, "ms") - began, "SH", txn.f:src(), txn:get_var("txn.client"),
        txn.f:capture_req_method() or "-", txn.c:url_enc(host:sub(1, 253), "query"), txn:get_var("txn.path") or "-",
    }, " "))
    -- HAProxy logs some of these requests itself. The daemon drops that line, because no app has this name.
    txn:set_var("txn.app", "(logged)")
end

-- A channel also cannot receive while it is full. In doubt, the client gets a 502, so that it repeats nothing.
local function has_client_left(txn)
    return txn.res:may_recv() and not txn.req:may_recv() and txn.req:output() == 0
end

-- If an app closes its connection without a response, HAProxy before 3.0 tells the client that nothing was processed,
-- and the client repeats the request. No rule runs at that point, but a filter does.
local bad_gateway = { id = "bad_gateway", flags = filter.FLT_CFG_FL_HTX }

function bad_gateway:end_analyze(txn)
    -- The response may be HAProxy's own, or the one that this function has sent for the other direction.
    if txn:get_var("txn.has_response") or has_client_left(txn) then return end
    pcall(log_bad_gateway, txn)
    txn:done({
        status = 502,
        headers = { ["content-type"] = { "text/html" }, ["cache-control"] = { "no-store" } },
        body = "<h1>502 Bad Gateway</h1>\nThe app closed the connection without a response.\n",
    })
end

-- HAProxy builds a costly object for each callback that it finds, so a request's filter offers `end_analyze` only until
-- the app has responded. It counts the lookups of `http_headers`: one for the request, and one for the app's response.
local request_filter = {}

function request_filter:__index(callback)
    if callback == "http_headers" then
        self.messages = self.messages + 1
    elseif callback == "end_analyze" and self.messages < 2 then
        return bad_gateway.end_analyze
    end
end

function bad_gateway:new() return setmetatable({ messages = 0 }, request_filter) end

-- HAProxy looks only for the callbacks that the class has.
function bad_gateway:http_headers() end

core.register_filter("bad_gateway", bad_gateway, function(config) return config end)
