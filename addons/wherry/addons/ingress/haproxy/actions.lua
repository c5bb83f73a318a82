-- The checks that HAProxy has no action for. The two logins set a variable only if they come to their
-- end, and the rules that follow them (backend.py) refuse a request without that variable.

local DIGITS = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
local MOST_COOKIES = 8

-- The hash that htpasswd writes by default: MD5-crypt with Apache's prefix, which crypt(3) lacks.
local function apr1(txn, password, salt)
  local function md5(text) return txn.c:digest(text, "md5") end
  local text = password .. "$apr1$" .. salt
  text = text .. md5(password .. salt .. password):rep(#password // 16 + 1):sub(1, #password)
  local bits = #password
  while bits > 0 do
    text = text .. (bits & 1 == 1 and "\0" or password:sub(1, 1))
    bits = bits >> 1
  end
  local sum = md5(text)
  for round = 0, 999 do
    local middle = (round % 3 > 0 and salt or "") .. (round % 7 > 0 and password or "")
    sum = md5(round & 1 == 1 and password .. middle .. sum or sum .. middle .. password)
  end
  local encoded = ""
  for _, group in ipairs({{1, 7, 13}, {2, 8, 14}, {3, 9, 15}, {4, 10, 16}, {5, 11, 6}, {12}}) do
    local number = 0
    for _, at in ipairs(group) do number = number << 8 | sum:byte(at) end
    for _ = 0, #group do
      encoded = encoded .. DIGITS:sub((number & 63) + 1, (number & 63) + 1)
      number = number >> 6
    end
  end
  return "$apr1$" .. salt .. "$" .. encoded
end

-- In: txn.hash. Out: txn.known.
core.register_action("check_password", {"http-req"}, function(txn)
  local hash, password = txn:get_var("txn.hash"), txn.sf:http_auth_pass()
  local salt = hash:match("^%$apr1%$([^$]*)")
  local found = salt and apr1(txn, password, salt) or "{SHA}" .. txn.c:base64(txn.c:sha1(password))
  if found == hash then txn:set_var("txn.known", true) end
end)

local NOT_COPIED = {
  connection = true, ["content-length"] = true, expect = true, ["keep-alive"] = true, te = true,
  ["transfer-encoding"] = true, upgrade = true,
}

-- Returns the status and the headers of the first final response, or nothing.
local function read_head(socket)
  local status, headers
  repeat
    status, headers = tonumber((socket:receive("*l") or ""):match("^HTTP/1%.%d (%d+)") or ""), {}
    if not status then return end
    while true do
      local line = socket:receive("*l")
      if not line then return end
      if line == "" then break end
      local name, value = line:match("^([^:]+): ?(.*)")
      headers[#headers + 1] = {name:lower(), value}
    end
  until status >= 200
  return status, headers
end

local function count_request_headers(txn)
  local count = 0
  for _, values in pairs(txn.http:req_get_headers()) do count = count + #values + 1 end -- from index 0
  return count
end

-- Returns whether all were added. HAProxy does not tell when its buffer lacks the room for one.
local function add_request_headers(txn, headers)
  if #headers == 0 then return true end
  local expected = count_request_headers(txn) + #headers
  for _, header in ipairs(headers) do txn.http:req_add_header(header[1], header[2]) end
  return count_request_headers(txn) == expected
end

-- In: txn.auth_head, the request line, own headers and an empty line; txn.auth_wanted, the names of
-- the headers that the backend gets from the response, each between spaces.
-- Out: txn.auth_status, txn.auth_challenge, txn.auth_cookie1 and so on.
-- The request goes to the frontend `auth` of this HAProxy, which does DNS, TLS and balancing.
core.register_action("forward_auth", {"http-req"}, function(txn)
  local head, wanted = txn:get_var("txn.auth_head"), txn:get_var("txn.auth_wanted")
  if head:sub(-4) ~= "\r\n\r\n" then return end -- HAProxy has cut it at the size of its buffer
  local lines, own = {head:sub(1, -3)}, head:lower()
  for name, values in pairs(txn.http:req_get_headers()) do
    local dashed = name:gsub("_", "-") -- CGI gives Remote-User and Remote_User the same name
    if wanted:find(" " .. dashed .. " ", 1, true) then
      txn.http:req_del_header(name)
    end
    if not NOT_COPIED[name] and not own:find("\n" .. dashed .. ":", 1, true) then
      for at = 0, #values do lines[#lines + 1] = name .. ": " .. values[at] .. "\r\n" end
    end
  end
  local socket = core.tcp()
  socket:settimeout(70)
  local sent = socket:connect("unix@auth.sock") and socket:send(table.concat(lines) .. "\r\n")
  local status, headers
  if sent then status, headers = read_head(socket) end
  socket:close()
  if not status then return end
  local cookies = 0
  local for_backend = {}
  for _, header in ipairs(headers) do
    local name, value = header[1], header[2]
    if name == "set-cookie" then
      cookies = cookies + 1
      if cookies > MOST_COOKIES then return end -- a session without one of its cookies is broken
      txn:set_var("txn.auth_cookie" .. cookies, value)
    elseif name == "www-authenticate" then
      txn:set_var("txn.auth_challenge", value)
    end
    if wanted:find(" " .. name:gsub("_", "-") .. " ", 1, true) then
      for_backend[#for_backend + 1] = header
    end
  end
  if add_request_headers(txn, for_backend) then txn:set_var("txn.auth_status", status) end
end)

-- `filter lua.body_limit BYTES` counts a request's body whose length is not announced, as with
-- chunks. The backend sees an aborted request, and never more than BYTES of it.
local BodyLimit = {id = "body_limit", flags = filter.FLT_CFG_FL_HTX}
BodyLimit.__index = BodyLimit

function BodyLimit:new()
  return setmetatable({left = self.most}, BodyLimit)
end

function BodyLimit:http_headers(txn, message)
  if message:is_resp() or txn.f:req_hdr_cnt("content-length") > 0 then return end
  -- What follows a whole request without a body, such as a WebSocket's, is not counted.
  if not message:eom() or txn.f:req_body_len() > 0 then
    filter.register_data_filter(self, message.channel)
  end
end

function BodyLimit:http_payload(txn, message)
  local size = message:input()
  if size > self.left then size = #(message:body() or "") end -- without trailers and the end mark
  self.left = self.left - size
  if self.left < 0 then txn:done({status = 413}) end
end

core.register_filter("body_limit", BodyLimit, function(class, arguments)
  class.most = tonumber(arguments[1])
  return class
end)
