// Package accesstest has an OIDC issuer for tests.
package accesstest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"

	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// UserCode is the code of every login.
const UserCode = "WDJB-MJHT"

// Issuer offers the device flow to the client "pelorus". Its user is "ann". Each refresh token
// works once, and each ID token lasts so briefly that a client renews it at once.
type Issuer struct {
	// Tokens accepts the ID tokens of the group "dba" as those of admins.
	Tokens *access.Tokens

	url string
	key *ecdsa.PrivateKey

	mu sync.Mutex
	// group is empty while the login is pending.
	group  string
	issued int
}

// NewIssuer starts an Issuer that runs until the test ends.
func NewIssuer(t testing.TB) *Issuer {
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(err)
	mux := http.NewServeMux()
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	i := &Issuer{url: server.URL, key: key}
	mux.Handle("/keys", &oidctest.Server{
		PublicKeys: []oidctest.PublicKey{{PublicKey: key.Public(), KeyID: "k", Algorithm: oidc.ES256}},
	})
	mux.Handle("/.well-known/openid-configuration", respond(func(*http.Request) object {
		return object{
			"issuer": i.url, "jwks_uri": i.url + "/keys", "token_endpoint": i.url + "/token",
			"device_authorization_endpoint": i.url + "/device",

			"id_token_signing_alg_values_supported": []string{oidc.ES256},
		}
	}))
	mux.Handle("POST /device", respond(i.start))
	mux.Handle("POST /token", respond(i.token))

	path := filepath.Join(t.TempDir(), "access.yaml")
	must(access.EditFile(path, func(f *access.File) error {
		f.OIDC = &access.OIDC{
			Issuer: i.url, Audience: "pelorus", Scopes: []string{"groups"},
			Roles: map[string]certs.Role{"dba": certs.Admin},
		}
		return nil
	}))
	i.Tokens, err = access.OpenTokens(path, "", slog.New(slog.DiscardHandler))
	must(err)
	return i
}

// Confirm completes the pending login and all later ones, with the user in a group.
func (i *Issuer) Confirm(group string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.group = group
}

// Issued returns the number of ID tokens so far.
func (i *Issuer) Issued() int {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.issued
}

type object = map[string]any

func respond(f func(*http.Request) object) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response := f(r)
		w.Header().Set("Content-Type", "application/json")
		if response["error"] != nil {
			w.WriteHeader(http.StatusBadRequest)
		}
		_ = json.NewEncoder(w).Encode(response) // the client may have left
	})
}

func (i *Issuer) start(r *http.Request) object {
	if r.PostFormValue("client_id") != "pelorus" || r.PostFormValue("scope") != "openid groups" {
		return object{"error": "invalid_request"}
	}
	return object{"device_code": "d", "user_code": UserCode, "verification_uri": i.url + "/confirm", "interval": 1}
}

func (i *Issuer) token(r *http.Request) object {
	i.mu.Lock()
	defer i.mu.Unlock()
	grant := r.PostFormValue("grant_type")
	isLogin := grant == "urn:ietf:params:oauth:grant-type:device_code" && r.PostFormValue("device_code") == "d"
	isRenewal := grant == "refresh_token" && r.PostFormValue("refresh_token") == fmt.Sprint("r", i.issued)
	switch {
	case !isLogin && !isRenewal:
		return object{"error": "invalid_grant"}
	case i.group == "":
		return object{"error": "authorization_pending"}
	}
	i.issued++
	claims := fmt.Sprintf(`{"iss": %q, "aud": "pelorus", "sub": "ann", "groups": %q, "exp": %d}`,
		i.url, i.group, time.Now().Add(50*time.Second).Unix())
	return object{
		"id_token": oidctest.SignIDToken(i.key, "k", oidc.ES256, claims), "refresh_token": fmt.Sprint("r", i.issued),
	}
}
