/** The calls of the protocol that this client makes. */
import * as pb from "../generated/etcd";

/** When a request may be sent again after an ambiguous attempt. */
export type Resend = "always" | "in-session" | "never";

export interface Method<Request, Response> {
  number: number;
  resend: Resend;
  request: pb.MessageFns<Request>;
  response: pb.MessageFns<Response>;
}

function method<Request, Response>(
  number: number,
  resend: Resend,
  request: pb.MessageFns<Request>,
  response: pb.MessageFns<Response>,
): Method<Request, Response> {
  return { number, resend, request, response };
}

export const WATCH = 7;
export const RANGE_STREAM = 26;

export const methods = {
  hello: method(1, "always", pb.HelloRequest, pb.HelloResponse),
  range: method(2, "always", pb.RangeRequest, pb.RangeResponse),
  put: method(3, "in-session", pb.PutRequest, pb.PutResponse),
  deleteRange: method(4, "in-session", pb.DeleteRangeRequest, pb.DeleteRangeResponse),
  txn: method(5, "in-session", pb.TxnRequest, pb.TxnResponse),
  readOnlyTxn: method(5, "always", pb.TxnRequest, pb.TxnResponse),
  compact: method(6, "never", pb.CompactionRequest, pb.CompactionResponse),
  leaseGrant: method(8, "in-session", pb.LeaseGrantRequest, pb.LeaseGrantResponse),
  leaseRevoke: method(9, "in-session", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse),
  leaseKeepAlive: method(10, "always", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse),
  leaseTimeToLive: method(11, "always", pb.LeaseTimeToLiveRequest, pb.LeaseTimeToLiveResponse),
  leaseLeases: method(12, "always", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse),
  memberList: method(13, "always", pb.MemberListRequest, pb.MemberListResponse),
  status: method(18, "always", pb.StatusRequest, pb.StatusResponse),
  authEnable: method(27, "never", pb.AuthEnableRequest, pb.AuthEnableResponse),
  authDisable: method(28, "never", pb.AuthDisableRequest, pb.AuthDisableResponse),
  authStatus: method(29, "always", pb.AuthStatusRequest, pb.AuthStatusResponse),
  authenticate: method(30, "always", pb.AuthenticateRequest, pb.AuthenticateResponse),
  userAdd: method(31, "never", pb.AuthUserAddRequest, pb.AuthUserAddResponse),
  userGet: method(32, "always", pb.AuthUserGetRequest, pb.AuthUserGetResponse),
  userList: method(33, "always", pb.AuthUserListRequest, pb.AuthUserListResponse),
  userDelete: method(34, "never", pb.AuthUserDeleteRequest, pb.AuthUserDeleteResponse),
  userChangePassword: method(35, "never", pb.AuthUserChangePasswordRequest, pb.AuthUserChangePasswordResponse),
  userGrantRole: method(36, "never", pb.AuthUserGrantRoleRequest, pb.AuthUserGrantRoleResponse),
  userRevokeRole: method(37, "never", pb.AuthUserRevokeRoleRequest, pb.AuthUserRevokeRoleResponse),
  roleAdd: method(38, "never", pb.AuthRoleAddRequest, pb.AuthRoleAddResponse),
  roleGet: method(39, "always", pb.AuthRoleGetRequest, pb.AuthRoleGetResponse),
  roleList: method(40, "always", pb.AuthRoleListRequest, pb.AuthRoleListResponse),
  roleDelete: method(41, "never", pb.AuthRoleDeleteRequest, pb.AuthRoleDeleteResponse),
  roleGrantPermission: method(42, "never", pb.AuthRoleGrantPermissionRequest, pb.AuthRoleGrantPermissionResponse),
  roleRevokePermission: method(43, "never", pb.AuthRoleRevokePermissionRequest, pb.AuthRoleRevokePermissionResponse),
  sessionOpen: method(44, "always", pb.SessionOpenRequest, pb.SessionOpenResponse),
  sessionClose: method(45, "always", pb.SessionCloseRequest, pb.SessionCloseResponse),
};
