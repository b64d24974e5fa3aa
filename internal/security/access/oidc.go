package access

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

const (
	issuerTimeout = 10 * time.Second
	// keysMaxAge bounds how long a key that the issuer has withdrawn is accepted.
	keysMaxAge = time.Hour
)

// OIDC configures an OpenID Connect issuer whose ID tokens are accepted as bearer tokens.
type OIDC struct {
	Issuer   string `yaml:"issuer"`
	Audience string `yaml:"audience"`
	// CAFile replaces the system's CAs for the issuer.
	CAFile string `yaml:"ca_file,omitempty"`
	// NameClaim defaults to "sub". RolesClaim, a string or a list of them, defaults to "groups".
	NameClaim  string `yaml:"name_claim,omitempty"`
	RolesClaim string `yaml:"roles_claim,omitempty"`
	// Roles maps values of RolesClaim to roles. The most privileged match applies.
	Roles map[string]certs.Role `yaml:"roles"`
	// Scopes are those that a Login requests besides "openid".
	Scopes []string `yaml:"scopes,omitempty"`
}

func isSafeURL(u *url.URL) bool {
	return u.Scheme == "https" || u.Scheme == "http" && transport.IsLoopback(u.Host)
}

func (o *OIDC) validate() error {
	if u, err := url.Parse(o.Issuer); err != nil || !isSafeURL(u) {
		return fmt.Errorf("oidc: issuer %q must be an https URL", o.Issuer)
	}
	if o.Audience == "" || len(o.Roles) == 0 {
		return errors.New("oidc: audience and roles are required")
	}
	for value, role := range o.Roles {
		if !slices.Contains(certs.UserRoles(), role) {
			return fmt.Errorf("oidc: the role of %q must be viewer, operator or admin", value)
		}
	}
	return nil
}

// provider verifies ID tokens. It first contacts the issuer when a token arrives, so that an outage
// of the issuer does not keep a control node from starting.
type provider struct {
	cfg       OIDC
	http      *http.Transport
	requests  *rate.Limiter
	discovery singleflight.Group
	verifier  atomic.Pointer[verifier]
}

type verifier struct {
	*oidc.IDTokenVerifier
	created time.Time
	// deviceURL is empty if the issuer lacks the device flow.
	deviceURL, tokenURL string
}

func newProvider(cfg OIDC) (*provider, error) {
	p := &provider{
		cfg: cfg, requests: rate.NewLimiter(1, 10),
		http: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true},
	}
	if cfg.CAFile != "" {
		list, err := certs.Read(cfg.CAFile)
		if err != nil {
			return nil, fmt.Errorf("oidc: %w", err)
		}
		p.http.TLSClientConfig = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
		for _, ca := range list {
			p.http.TLSClientConfig.RootCAs.AddCert(ca)
		}
	}
	return p, nil
}

// RoundTrip implements http.RoundTripper. It limits the rate, because every forged token makes the
// verifier look for new keys.
func (p *provider) RoundTrip(r *http.Request) (*http.Response, error) {
	if !isSafeURL(r.URL) {
		return nil, errors.New("the issuer must use https")
	}
	if err := p.requests.Wait(r.Context()); err != nil {
		return nil, err
	}
	return p.http.RoundTrip(r)
}

// current returns the verifier. It caches the issuer's keys, so replacing it drops those that were
// withdrawn.
func (p *provider) current() (*verifier, error) {
	if v := p.verifier.Load(); v == nil || time.Since(v.created) > keysMaxAge {
		if _, err, _ := p.discovery.Do("", func() (any, error) { return nil, p.discover() }); err != nil {
			return nil, fmt.Errorf("contact the OIDC issuer: %w", err)
		}
	}
	return p.verifier.Load(), nil
}

func (p *provider) authenticate(ctx context.Context, raw string) (none certs.Identity, expires time.Time, _ error) {
	v, err := p.current()
	if err != nil {
		return none, expires, err
	}
	token, err := v.Verify(ctx, raw)
	if err != nil {
		return none, expires, fmt.Errorf("the ID token is not accepted: %w", err)
	}
	var claims map[string]any
	if err := token.Claims(&claims); err != nil {
		return none, expires, fmt.Errorf("the ID token is not accepted: %w", err)
	}
	id, err := p.cfg.identity(claims)
	return id, token.Expiry, err
}

func (p *provider) discover() error {
	// Concurrent requests share this discovery, so it must not end with the first one's context.
	ctx := oidc.ClientContext(context.Background(), &http.Client{Transport: p, Timeout: issuerTimeout})
	issuer, err := oidc.NewProvider(ctx, p.cfg.Issuer)
	if err == nil {
		p.verifier.Store(&verifier{
			IDTokenVerifier: issuer.Verifier(&oidc.Config{ClientID: p.cfg.Audience}), created: time.Now(),
			deviceURL: issuer.Endpoint().DeviceAuthURL, tokenURL: issuer.Endpoint().TokenURL,
		})
	}
	return err
}

// identity maps the claims of a verified token to an identity named oidc/NAME.
func (o *OIDC) identity(claims map[string]any) (none certs.Identity, _ error) {
	nameClaim, rolesClaim := cmp.Or(o.NameClaim, "sub"), cmp.Or(o.RolesClaim, "groups")
	name, _ := claims[nameClaim].(string)
	if name == "" {
		return none, fmt.Errorf("the ID token has no claim %q", nameClaim)
	}
	// An unverified address may be someone else's, and would bring that person's name or role.
	reliesOnEmail := nameClaim == "email" || rolesClaim == "email"
	verified, _ := claims["email_verified"].(bool)
	if reliesOnEmail && !verified {
		return none, errors.New("the issuer has not verified the email address in the ID token")
	}
	values, isList := claims[rolesClaim].([]any)
	if !isList {
		values = []any{claims[rolesClaim]}
	}
	// The most privileged role comes first, so the order of the claim's values does not matter.
	for _, role := range slices.Backward(certs.UserRoles()) {
		for _, v := range values {
			if s, ok := v.(string); ok && o.Roles[s] == role {
				return certs.Identity{Role: role, Name: "oidc/" + name}, nil
			}
		}
	}
	return none, fmt.Errorf("no value in the claim %q of %s is mapped to a role", rolesClaim, name)
}
