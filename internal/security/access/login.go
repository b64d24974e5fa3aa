package access

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const (
	// Anonymous callers cause requests to the issuer at this rate. It is apart from the rate of
	// provider, so that a flood of logins does not delay the verification of tokens.
	loginsPerSecond, loginBurst = 10, 50
	maxLoginBytes               = 64 << 10
	// defaultPollSeconds is the interval of RFC 8628 for an issuer that names none.
	defaultPollSeconds = 5
)

// LoginStart is the response of POST /login/start. Its fields are those of RFC 8628.
type LoginStart struct {
	DeviceCode      string `json:"device_code"`
	UserCode        string `json:"user_code"`
	VerificationURI string `json:"verification_uri"`
	// Interval is the number of seconds between two polls of /login/token.
	Interval int `json:"interval"`
}

// LoginGrant is the request of POST /login/token. It has one of its fields.
type LoginGrant struct {
	DeviceCode   string `json:"device_code,omitempty"`
	RefreshToken string `json:"refresh_token,omitempty"`
}

// LoginResult is the response of POST /login/token. IDToken is empty until the user has confirmed
// the code.
type LoginResult struct {
	// SlowDown asks the caller to add five seconds to its interval.
	SlowDown     bool   `json:"slow_down,omitempty"`
	IDToken      string `json:"id_token,omitempty"`
	RefreshToken string `json:"refresh_token,omitempty"`
	// ExpiresIn is in seconds, so that the caller's clock does not matter.
	ExpiresIn int    `json:"expires_in,omitempty"`
	Identity  string `json:"identity,omitempty"`
}

// Login relays the device flow of OAuth (RFC 8628) to the OIDC issuer. The CLI and the console thus
// need neither the issuer's settings nor a redirect URL, and the console talks only to its own
// origin. Login keeps no state, so any control node can answer each request. It is a public client,
// and gives a caller nothing that the issuer would not.
type Login struct {
	node     *transport.Node
	tokens   *Tokens
	audit    *audit.Log
	requests *rate.Limiter
}

// NewLogin returns a Login. tokens may be nil.
func NewLogin(node *transport.Node, tokens *Tokens, log *audit.Log) *Login {
	return &Login{node: node, tokens: tokens, audit: log, requests: rate.NewLimiter(loginsPerSecond, loginBurst)}
}

// Register adds the paths of the login to mux. GET /login succeeds if a login is possible.
func (l *Login) Register(mux *http.ServeMux) {
	mux.Handle("GET /login", l.handler(func(*http.Request, *provider, *verifier) (any, error) {
		return struct{}{}, nil
	}))
	mux.Handle("POST /login/start", l.handler(l.start))
	mux.Handle("POST /login/token", l.handler(l.token))
}

// handler writes the result of serve as JSON, or its error as the Connect protocol does.
func (l *Login) handler(serve func(*http.Request, *provider, *verifier) (any, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var response any
		p, v, err := l.admit(r)
		if err == nil {
			response, err = serve(r, p, v)
		}
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Content-Type", "application/json")
		// A write fails only if the client has disconnected.
		if err != nil {
			_ = connect.NewErrorWriter().Write(w, r, err)
			return
		}
		_ = json.NewEncoder(w).Encode(response)
	})
}

func (l *Login) admit(r *http.Request) (*provider, *verifier, error) {
	refuse := func(code connect.Code, text string) (*provider, *verifier, error) {
		return nil, nil, connect.NewError(code, errors.New(text))
	}
	// The Guard lets plain HTTP reach a public path, but these responses contain tokens.
	if l.node.Mode() == transport.Required && !transport.PeerOf(r.Context()).TLS {
		return refuse(connect.CodeFailedPrecondition, "a login requires TLS; use https")
	}
	p := l.tokens.provider()
	if p == nil {
		return refuse(connect.CodeFailedPrecondition,
			"the control node has no OIDC issuer; set one with pelorus security token oidc")
	}
	if !l.requests.Allow() {
		return refuse(connect.CodeUnavailable, "there are too many logins; try again")
	}
	v, err := p.current()
	if err != nil {
		return refuse(connect.CodeUnavailable, err.Error())
	}
	if v.deviceURL == "" {
		return refuse(connect.CodeFailedPrecondition,
			"the OIDC issuer does not offer the device flow; get an ID token from it in another way")
	}
	return p, v, nil
}

func (l *Login) start(r *http.Request, p *provider, v *verifier) (any, error) {
	out := LoginStart{Interval: defaultPollSeconds}
	scope := strings.Join(append([]string{"openid"}, p.cfg.Scopes...), " ")
	if _, err := p.post(r.Context(), v.deviceURL, url.Values{"scope": {scope}}, &out); err != nil {
		return nil, err
	}
	// The console shows the address as a link.
	if u, err := url.Parse(out.VerificationURI); err != nil || !isSafeURL(u) {
		return nil, connect.NewError(connect.CodeFailedPrecondition,
			errors.New("the OIDC issuer has not returned an https URL at which to log in"))
	}
	out.Interval = max(out.Interval, 1)
	return out, nil
}

func (l *Login) token(r *http.Request, p *provider, v *verifier) (any, error) {
	var grant LoginGrant
	if err := json.NewDecoder(io.LimitReader(r.Body, maxLoginBytes)).Decode(&grant); err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("read the request: %w", err))
	}
	form := url.Values{
		"grant_type": {"urn:ietf:params:oauth:grant-type:device_code"}, "device_code": {grant.DeviceCode},
	}
	if grant.RefreshToken != "" {
		form = url.Values{"grant_type": {"refresh_token"}, "refresh_token": {grant.RefreshToken}}
	}
	var issued struct {
		IDToken      string `json:"id_token"`
		RefreshToken string `json:"refresh_token"`
	}
	switch refusal, err := p.post(r.Context(), v.tokenURL, form, &issued); {
	case refusal == "authorization_pending", refusal == "slow_down":
		return LoginResult{SlowDown: refusal == "slow_down"}, nil
	case err != nil:
		return nil, err
	}
	// The user learns now, and not from the next command, that no role applies.
	id, expires, err := p.authenticate(r.Context(), issued.IDToken)
	entry := audit.Entry{Actor: id.String(), Peer: r.RemoteAddr, Action: "LOGIN", Object: "cluster", Result: audit.OK}
	if err != nil {
		entry.Result = audit.Denied
		entry.Detail = err.Error()
		l.audit.Record(entry)
		return nil, connect.NewError(connect.CodePermissionDenied, err)
	}
	if grant.RefreshToken == "" { // a renewal every few minutes would displace other entries
		l.audit.Record(entry)
	}
	return LoginResult{
		IDToken: issued.IDToken, ExpiresIn: int(time.Until(expires).Seconds()), Identity: id.String(),
		RefreshToken: cmp.Or(issued.RefreshToken, grant.RefreshToken), // not every issuer replaces it
	}, nil
}

// post sends a form to the issuer, and decodes the response into out. If the issuer refuses, it
// also returns the error code of OAuth. Other errors have the code Unavailable.
func (p *provider) post(ctx context.Context, endpoint string, form url.Values, out any) (refusal string, _ error) {
	unavailable := func(err error) (string, error) {
		return "", connect.NewError(connect.CodeUnavailable, fmt.Errorf("contact the OIDC issuer: %w", err))
	}
	ctx, cancel := context.WithTimeout(ctx, issuerTimeout)
	defer cancel()
	form.Set("client_id", p.cfg.Audience)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint, strings.NewReader(form.Encode()))
	if err != nil {
		return unavailable(err)
	}
	if !isSafeURL(req.URL) {
		return unavailable(errors.New("the issuer must use https"))
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	res, err := p.http.RoundTrip(req) // a redirect must not take a token elsewhere
	if err != nil {
		return unavailable(err)
	}
	defer res.Body.Close()
	body := json.NewDecoder(io.LimitReader(res.Body, maxLoginBytes))
	if res.StatusCode == http.StatusOK {
		if err := body.Decode(out); err != nil {
			return unavailable(err)
		}
		return "", nil
	}
	var problem struct {
		Code        string `json:"error"`
		Description string `json:"error_description"`
	}
	if res.StatusCode >= http.StatusInternalServerError || body.Decode(&problem) != nil {
		return unavailable(errors.New("it has answered " + res.Status))
	}
	return problem.Code, connect.NewError(connect.CodePermissionDenied,
		fmt.Errorf("the OIDC issuer has refused the login: %.300q", cmp.Or(problem.Description, problem.Code)))
}
