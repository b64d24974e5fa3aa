package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// Anonymous denials are audited at a limited rate, so that a flood cannot displace other entries.
const denialsPerSecond, denialBurst = 2, 200

// Guard applies Rules to the requests of one listener.
type Guard struct {
	node   *transport.Node
	rules  Rules
	tokens *Tokens
	audit  *audit.Log

	denials  *rate.Limiter
	omitted  atomic.Int64
	rowReads rowReads
}

// NewGuard returns a Guard. If tokens is nil, only certificates authenticate a caller. Unless node
// requires TLS, a caller without one may then do everything.
func NewGuard(node *transport.Node, rules Rules, tokens *Tokens, log *audit.Log) *Guard {
	return &Guard{
		node: node, rules: rules, tokens: tokens, audit: log, denials: rate.NewLimiter(denialsPerSecond, denialBurst),
		rowReads: rowReads{audited: map[rowRead]time.Time{}},
	}
}

// rowReadInterval is how long one audit entry stands for a caller's further requests to a path with
// Rule.ShowsRows. The console repeats those every few seconds.
const rowReadInterval = 10 * time.Minute

// rowReads remembers when requests to the paths with Rule.ShowsRows were last audited.
type rowReads struct {
	mu      sync.Mutex
	audited map[rowRead]time.Time
}

type rowRead struct{ actor, host, action string }

// isDue reports whether a request needs an entry, and assumes that the caller then writes one.
func (r *rowReads) isDue(e audit.Entry, now time.Time) bool {
	host, _, _ := net.SplitHostPort(e.Peer) // each connection has another port
	key := rowRead{e.Actor, host, e.Action}
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.audited, func(_ rowRead, at time.Time) bool { return now.Sub(at) >= rowReadInterval })
	if _, isCovered := r.audited[key]; isCovered {
		return false
	}
	r.audited[key] = now
	return true
}

// request is what the Guard knows about an admitted request.
type request struct {
	caller certs.Identity
	// keyspaces is Token.Keyspaces for a caller with the role feed.
	keyspaces []string
	// entry is completed by Interceptor. It is nil for a request that is not audited.
	entry *audit.Entry
}

type requestKey struct{}

// Caller returns the identity behind a request that a Guard has admitted.
func Caller(ctx context.Context) certs.Identity {
	r, _ := ctx.Value(requestKey{}).(request)
	return r.caller
}

// MayReadRows reports whether the caller of a request may see row values in errors and results. A
// feed token may not, because an error can be about any keyspace. A request has no caller only if
// the process admits everyone.
func MayReadRows(ctx context.Context) bool { return mayReadRows(Caller(ctx).Role) }

func mayReadRows(role certs.Role) bool { return role == certs.Admin || role == "" }

// CheckKeyspace fails if the caller of an admitted request is limited to other keyspaces. Rules
// cannot decide that, because the keyspace is in the request's body. The handler of every path that
// admits the role feed must call it.
func CheckKeyspace(ctx context.Context, keyspace string) error {
	r, _ := ctx.Value(requestKey{}).(request)
	if r.caller.Role != certs.Feed || slices.Contains(r.keyspaces, keyspace) {
		return nil
	}
	return connect.NewError(connect.CodePermissionDenied, fmt.Errorf(
		"%s may not read keyspace %q; its token is limited to %s", r.caller, keyspace, strings.Join(r.keyspaces, ", ")))
}

// Wrap returns a handler that passes only authorized requests to h.
func (g *Guard) Wrap(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Unknown paths are authenticated too, and never reach h: a handler without a rule is
		// closed rather than open.
		rule, known := g.rules[r.URL.EscapedPath()]
		caller, err := g.admit(r, rule, known)
		entry := audit.Entry{Actor: caller.String(), Peer: r.RemoteAddr, Action: action(r), Object: "cluster"}
		switch {
		case err != nil:
			// An anonymous caller must not make the process decode anything.
			if caller.Role != "" {
				entry.Object = cmp.Or(objectOfDenied(w, r), entry.Object)
			}
			g.recordDenial(entry, caller, err)
			deny(w, r, err)
			return
		case !known:
			http.NotFound(w, r)
			return
		}
		admitted := request{caller: caller}
		if caller.Role == certs.Feed {
			admitted.keyspaces = g.tokens.keyspaces(tokenOf(r))
		}
		readsRows := rule.ShowsRows && mayReadRows(caller.Role)
		isAlwaysAudited := !rule.Public && !rule.Quiet
		if isAlwaysAudited || readsRows && g.rowReads.isDue(entry, time.Now()) {
			admitted.entry = &entry
		}
		ctx, cancel := context.WithCancelCause(context.WithValue(r.Context(), requestKey{}, admitted))
		defer cancel(nil)
		if admitted.entry == nil {
			h.ServeHTTP(w, r.WithContext(ctx))
			return
		}
		// A request is authenticated only once, and a stream can outlive its token.
		if token := tokenOf(r); token != "" && g.tokens != nil {
			go g.tokens.cancelWhenRevoked(ctx, token, func() { cancel(ErrRevoked) })
			// Other calls may finish, because an ID token is often shorter-lived than a schema
			// change.
			if rule.Endless && isIDToken(token) {
				go g.tokens.cancelWhenRefused(ctx, token, caller, func() { cancel(ErrRevoked) })
			}
		}
		status := &statusWriter{ResponseWriter: w}
		defer func() { // also if h aborts with a panic
			entry.Result = cmp.Or(entry.Result, status.result())
			g.audit.Record(entry)
		}()
		h.ServeHTTP(status, r.WithContext(ctx))
	})
}

// action returns the name of a procedure, or else the path.
func action(r *http.Request) string {
	if service, method := path.Split(r.URL.Path); strings.Contains(service, ".") {
		return method
	}
	return r.URL.Path
}

func (g *Guard) admit(r *http.Request, rule Rule, known bool) (certs.Identity, *connect.Error) {
	// A browser adds an Origin to every POST. etcd clients may therefore use any name for a member.
	notBrowser := r.Method == http.MethodPost && r.Header["Origin"] == nil
	etcdClient := strings.HasPrefix(r.URL.Path, "/etcdserverpb.") && r.ProtoMajor == 2 && notBrowser
	if err := g.node.CheckHeaders(r); err != nil && !etcdClient {
		return certs.Identity{}, connect.NewError(connect.CodePermissionDenied, err)
	}
	if rule.Public {
		return certs.Identity{}, nil
	}
	caller, err := g.authenticate(r, rule)
	if err != nil {
		return caller, connect.NewError(connect.CodeUnauthenticated, err)
	}
	// The role is empty only if this listener needs no authentication; see authenticate.
	if caller.Role != "" && known && !slices.Contains(rule.Roles, caller.Role) {
		return caller, connect.NewError(connect.CodePermissionDenied,
			fmt.Errorf("%s may not call %s, which needs one of the roles %v", caller, action(r), rule.Roles))
	}
	return caller, nil
}

// authenticate returns the anonymous identity without an error only if no authentication applies.
func (g *Guard) authenticate(r *http.Request, rule Rule) (none certs.Identity, _ error) {
	peer := transport.PeerOf(r.Context())
	token := tokenOf(r)
	required := g.node.Mode() == transport.Required
	lacksTLS := required && !peer.TLS
	switch {
	case peer.Err != nil:
		return none, fmt.Errorf("the client certificate is not accepted: %w", peer.Err)
	case lacksTLS && !(rule.Console && isLocal(r)):
		return none, errors.New("this port requires TLS and authentication")
	case token != "" && g.tokens != nil:
		id, err := g.tokens.authenticate(r.Context(), token)
		// Without TLS, only a console request from the loopback interface gets this far. It may
		// come from a proxy that isLocal cannot recognize, so even a viewer's token must allow it.
		if err == nil && lacksTLS && !g.tokens.allowsLoopbackHTTP(token) {
			return none, errors.New("this token requires TLS; use https, or a token created with --loopback-http")
		}
		return id, err
	case peer.Cert != nil:
		return peer.Identity, nil
	case rule.OwnSecret && !required:
		return none, nil
	case g.tokens != nil:
		return none, errors.New("a token or client certificate is required")
	case required:
		return none, errors.New("a client certificate is required")
	}
	return none, nil
}

// isLocal reports whether a request comes from this machine, and was not passed on by a reverse
// proxy there. A proxy that adds none of the usual headers looks like an SSH tunnel.
func isLocal(r *http.Request) bool {
	proxyHeaders := []string{"Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip"}
	isProxied := slices.ContainsFunc(proxyHeaders, func(name string) bool { return r.Header[name] != nil })
	return transport.IsLoopback(r.RemoteAddr) && !isProxied
}

// tokenOf returns the bearer token or the basic auth password.
func tokenOf(r *http.Request) string {
	if scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return token
	}
	_, password, _ := r.BasicAuth()
	return password
}

func (g *Guard) recordDenial(e audit.Entry, caller certs.Identity, err *connect.Error) {
	if caller.Role == "" && !g.denials.Allow() {
		g.omitted.Add(1)
		return
	}
	e.Result = audit.Denied
	e.Detail = err.Message()
	if n := g.omitted.Swap(0); n > 0 {
		e.Detail += fmt.Sprintf(" (%s %s not logged)", prose.Count(n, "earlier anonymous denial"),
			prose.Pick(n, "was", "were"))
	}
	g.audit.Record(e)
}

// deny writes err in the protocol of the request.
func deny(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	if err.Code() == connect.CodeUnauthenticated {
		// The next connection may have a renewed certificate.
		w.Header().Set("Connection", "close")
	}
	_ = connect.NewErrorWriter().Write(w, r, err) // the client may have disconnected
}
