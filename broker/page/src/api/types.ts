// Short names for the types that are generated from the OpenAPI document.
import type { components, paths } from '../api-schema'

type Schemas = components['schemas']
type JsonResponse = { responses: { 200: { content: { 'application/json': unknown } } } }
type JsonBody<Operation> = Operation extends JsonResponse
  ? Operation['responses'][200]['content']['application/json']
  : never
type RoutesWith<Method extends 'get' | 'post' | 'delete'> = {
  [Path in keyof paths]: paths[Path][Method] extends JsonResponse
    ? Path extends `/api/v1/${infer Route}`
      ? Route
      : never
    : never
}[keyof paths]

/** A route that answers GET with JSON, without the prefix `/api/v1/`. */
export type GetRoute = RoutesWith<'get'>
export type GetResponse<Route extends GetRoute> = JsonBody<paths[`/api/v1/${Route}`]['get']>
export type PostResponse<Route extends RoutesWith<'post'>> = JsonBody<paths[`/api/v1/${Route}`]['post']>
export type DeleteResponse<Route extends RoutesWith<'delete'>> = JsonBody<paths[`/api/v1/${Route}`]['delete']>
export type ListItem<Route extends GetRoute> = GetResponse<Route> extends { items: (infer Item)[] } ? Item : never

export type QueryValue = string | number | boolean | null | undefined
type ParametersOf<Route extends GetRoute, Place extends 'path' | 'query'> = paths[`/api/v1/${Route}`]['get'] extends {
  parameters: infer All
}
  ? Place extends keyof All
    ? NonNullable<All[Place]>
    : never
  : never
type NamesOf<Fields> = [Fields] extends [never] ? never : keyof Fields

/** The path and query parameters of a route. Their values are often text from the URL, so only their names are checked. */
export type GetParameters<Route extends GetRoute> = Record<NamesOf<ParametersOf<Route, 'path'>>, string> &
  Partial<Record<NamesOf<ParametersOf<Route, 'query'>>, QueryValue>>

type FieldsOf<Union> = Union extends unknown ? keyof Union : never
type FieldType<Union, Field> = Union extends unknown ? (Field extends keyof Union ? Union[Field] : never) : never
/** Turns a union of objects into one object, in which the fields that only some members have are optional. */
type Flattened<Union> = Pick<Union, keyof Union> & {
  [Field in Exclude<FieldsOf<Union>, keyof Union>]?: FieldType<Union, Field>
}

export type Cluster = GetResponse<'cluster'>
export type Warning = Cluster['warnings'][number]
export type ClusterNode = ListItem<'nodes'>
export type ClusterStats = GetResponse<'stats'>
export type NodeActivity = ListItem<'activity'>
export type SignIn = GetResponse<'signin'>
export type Role = NonNullable<SignIn['role']>
export type Session = ListItem<'sessions'>
export type SessionDetails = GetResponse<'sessions/{clientid}'>
export type Connection = GetResponse<'sessions/{clientid}/connection'>
export type LifecycleEvent = Flattened<ListItem<'events'>>
export type DisconnectReason = ListItem<'reasons'>
export type RetainedMessage = ListItem<'retained'>
export type StreamedMessage = Schemas['ReceivedView']
export type DelayedMessage = ListItem<'delayed'>
export type Message = RetainedMessage | DelayedMessage | StreamedMessage
export type MessageProperties = Partial<NonNullable<RetainedMessage['properties']>>
export type RecordedPacket = Schemas['RecordedPacket']
export type ProblemDetails = Schemas['Problem']
export type Sink = ListItem<'sinks'>
export type PresenceRecord = ListItem<'presence'>
export type PresenceHistory = GetResponse<'presence/{clientid}/history'>
export type PresenceOutage = ListItem<'presence-outages'>
export type PresenceGroup = ListItem<'presence-groups'>
export type GroupUptime = GetResponse<'presence-groups/{name}/uptime'>
export type Tenant = ListItem<'tenants'>
export type SharedGroup = ListItem<'shared-groups'>
export type SharedGroupDetails = GetResponse<'shared-groups/{name}'>
