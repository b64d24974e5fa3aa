package access

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/base/audit"
)

// statusWriter derives an audit result from a response.
type statusWriter struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements http.ResponseWriter.
func (w *statusWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

// Flush implements http.Flusher.
func (w *statusWriter) Flush() {
	_ = http.NewResponseController(w.ResponseWriter).Flush() // the next write reports an error
}

// Unwrap serves http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *statusWriter) result() audit.Result {
	grpc := cmp.Or(w.Header().Get("Grpc-Status"), w.Header().Get(http.TrailerPrefix+"Grpc-Status"), "0")
	if w.status >= http.StatusBadRequest || grpc != "0" {
		return audit.Failed
	}
	return audit.OK
}

// Interceptor adds the object and result of each RPC to its audit entry. It also puts the caller
// into a request's field "by", which workflows and policies record.
type Interceptor struct {
	// Object, if set, is the object of every call, such as an agent's tablet.
	Object string
	// Audit receives an additional entry when a stream starts, because a stream may run for days.
	Audit *audit.Log
}

// WrapUnary implements connect.Interceptor.
func (i Interceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		r, _ := ctx.Value(requestKey{}).(request)
		if r.entry == nil {
			return next(ctx, req)
		}
		i.describe(r, req.Any())
		resp, err := next(ctx, req)
		finish(r.entry, err)
		return resp, err
	}
}

// WrapStreamingClient implements connect.Interceptor.
func (Interceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor.
func (i Interceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		r, _ := ctx.Value(requestKey{}).(request)
		if r.entry == nil {
			return next(ctx, conn)
		}
		err := next(ctx, &auditedStream{StreamingHandlerConn: conn, first: func(msg any) {
			i.describe(r, msg)
			started := *r.entry
			started.Result, started.Detail = audit.OK, "started "+started.Detail
			i.Audit.Record(started)
		}})
		finish(r.entry, err)
		return err
	}
}

type auditedStream struct {
	connect.StreamingHandlerConn
	first func(msg any)
}

// Receive implements connect.StreamingHandlerConn.
func (s *auditedStream) Receive(msg any) error {
	err := s.StreamingHandlerConn.Receive(msg)
	if err == nil && s.first != nil {
		s.first(msg)
		s.first = nil
	}
	return err
}

// finish records only the code of an error, because its text may quote a statement.
func finish(e *audit.Entry, err error) {
	e.Result = audit.OK
	if err != nil {
		e.Result = audit.Failed
		e.Detail = strings.TrimSpace("error=" + connect.CodeOf(err).String() + " " + e.Detail)
	}
}

// describe fills the entry from a request. It copies only listed string fields, so that a new field
// cannot leak a secret.
func (i Interceptor) describe(r request, msg any) {
	m := msg.(proto.Message).ProtoReflect()
	var d description
	d.add(m)
	if i.Object != "" {
		d.object, d.detail = []string{i.Object}, append(d.object, d.detail...)
	}
	r.entry.Object = cmp.Or(strings.Join(d.object, "/"), r.entry.Object)
	r.entry.Detail = strings.Join(d.detail, " ")
	r.entry.Result = audit.Failed // until the handler returns
	if by := m.Descriptor().Fields().ByName("by"); by != nil && r.caller.Role != "" {
		text := r.caller.String()
		if claimed := m.Get(by).String(); claimed != "" && claimed != r.caller.Name {
			text += " (" + claimed + ")"
		}
		m.Set(by, protoreflect.ValueOfString(text))
	}
}

type description struct{ object, detail []string }

func (d *description) add(m protoreflect.Message) {
	for n := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(n)
		if !m.Has(f) || f.IsMap() || f.Kind() == protoreflect.BytesKind {
			continue
		}
		if !f.IsList() {
			d.addValue(f, m.Get(f))
			continue
		}
		for list, j := m.Get(f).List(), 0; j < min(list.Len(), maxListed); j++ {
			d.addValue(f, list.Get(j))
		}
	}
}

// maxListed limits the elements of a list in an entry.
const maxListed = 32

func (d *description) addValue(f protoreflect.FieldDescriptor, v protoreflect.Value) {
	name := string(f.Name())
	if f.JSONName() == "keyspace" { // also the database of a request about a schema
		name = f.JSONName()
	}
	text := ""
	switch f.Kind() {
	case protoreflect.MessageKind:
		if duration, ok := v.Message().Interface().(*durationpb.Duration); ok {
			d.detail = append(d.detail, name+"="+duration.AsDuration().String())
		} else if !strings.HasPrefix(string(f.Message().FullName()), "google.") {
			d.add(v.Message())
		}
		return
	case protoreflect.EnumKind:
		if e := f.Enum().Values().ByNumber(v.Enum()); e != nil {
			text = string(e.Name())
		}
	case protoreflect.StringKind:
		switch name {
		case "keyspace", "shard", "name", "user", "alias", "id", "txn_id", "table":
			d.object = append(d.object, v.String())
			return
		case "host", "new_name", "new_host", "new_primary", "primary", "source_alias", "privileges", "object",
			"gateway", "digest", "keyspaces", "names",
			"shards", "tables",
			"source_shards", "target_shards", "source_keyspace", "database", "for":
			text = v.String()
		case "sql", "statements":
			text = summarize(v.String())
		default:
			text = "(set)"
		}
	default:
		text = v.String()
	}
	d.detail = append(d.detail, name+"="+text)
}

// summarize returns the start of a statement, up to the first place where a value could follow, and
// a checksum that identifies the whole text unless that may contain a password.
func summarize(sql string) string {
	head := sql[:min(len(sql), 200)]
	if end := strings.IndexAny(head, `'"=<>(`); end >= 0 {
		head = head[:end]
	}
	head = strings.Join(strings.Fields(head), " ")
	if upper := strings.ToUpper(sql); strings.Contains(upper, "IDENTIFIED") || strings.Contains(upper, "PASSWORD") {
		return fmt.Sprintf("[%s]", head)
	}
	return fmt.Sprintf("[%s] sha256=%x", head, sha256.Sum256([]byte(sql)))
}
