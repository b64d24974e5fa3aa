package access

import (
	"bytes"
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/reload"
)

const minTokenBytes, maxTokenBytes = 16, 4096

var errBadToken = errors.New("the token is unknown, revoked or expired")

// ErrRevoked is the cause with which the context of a running call is canceled.
var ErrRevoked = errors.New("the token was revoked or changed, or has expired; continue with a new token")

// Tokens authenticates bearer tokens. It reloads its files, and accepts no token while they are
// invalid.
type Tokens struct{ files *reload.Value[*identities] }

type identities struct {
	tokens   []Token
	provider *provider // nil without OIDC
}

// OpenTokens loads a File and a file that holds one admin token in plaintext. Either path may be
// empty. It returns nil if both are.
func OpenTokens(accessFile, tokenFile string, log *slog.Logger) (*Tokens, error) {
	if accessFile == "" && tokenFile == "" {
		return nil, nil
	}
	// A caller who can write the file can add an admin token.
	if st, err := os.Stat(accessFile); err == nil && st.Mode()&0o002 != 0 {
		return nil, fmt.Errorf("all users can write the access file %s; run chmod 600 on it", accessFile)
	}
	files, err := reload.New(log, func(files [][]byte) (*identities, error) {
		f, err := ParseFile(files[0])
		if err != nil {
			return nil, fmt.Errorf("%s: %w", accessFile, err)
		}
		ids := &identities{tokens: f.Tokens}
		token := bytes.TrimSpace(files[1])
		if tokenFile != "" {
			if len(token) < minTokenBytes || len(token) > maxTokenBytes {
				return nil, fmt.Errorf("the token in %s must be %d to %d bytes long",
					tokenFile, minTokenBytes, maxTokenBytes)
			}
			// It has no expiry, because the Kubernetes operator needs it to keep the cluster
			// running. The owner of the file rotates it.
			ids.tokens = append(ids.tokens, Token{Name: "token-file", Role: certs.Admin, SHA256: hash(string(token))})
		}
		if f.OIDC != nil {
			ids.provider, err = newProvider(*f.OIDC)
		}
		return ids, err
	}, accessFile, tokenFile)
	if err != nil {
		return nil, fmt.Errorf("load the API tokens: %w", err)
	}
	return &Tokens{files}, nil
}

// List returns the tokens, including those that have expired. It returns none if t is nil or its
// files are invalid.
func (t *Tokens) List() []Token {
	if t == nil {
		return nil
	}
	ids, err := t.files.Current()
	if err != nil {
		return nil
	}
	return slices.Clone(ids.tokens)
}

func (t *Tokens) authenticate(ctx context.Context, token string) (certs.Identity, error) {
	ids, err := t.files.Current()
	if err != nil {
		// The caller is not authenticated yet, so it does not get the cause, which names files.
		return certs.Identity{}, errors.New("the control node cannot load its tokens; see its log")
	}
	if listed, ok := ids.lookup(token); ok {
		return certs.Identity{Role: listed.Role, Name: listed.Name}, nil
	}
	// Other tokens must not cause requests to the issuer.
	if ids.provider != nil && isIDToken(token) {
		id, _, err := ids.provider.authenticate(ctx, token)
		return id, err
	}
	return certs.Identity{}, errBadToken
}

// provider returns nil if t is nil, its files are invalid, or they name no issuer.
func (t *Tokens) provider() *provider {
	if t == nil {
		return nil
	}
	ids, err := t.files.Current()
	if err != nil {
		return nil
	}
	return ids.provider
}

// isIDToken reports whether a token has the three parts of a JWT.
func isIDToken(token string) bool { return strings.Count(token, ".") == 2 }

// allowsLoopbackHTTP reports Token.LoopbackHTTP for a token that has been authenticated.
func (t *Tokens) allowsLoopbackHTTP(token string) bool {
	ids, err := t.files.Current()
	sum := hash(token)
	return err == nil &&
		slices.ContainsFunc(ids.tokens, func(t Token) bool { return t.LoopbackHTTP && t.SHA256 == sum })
}

// keyspaces returns Token.Keyspaces. It returns none if the token has just been revoked.
func (t *Tokens) keyspaces(token string) []string {
	ids, err := t.files.Current()
	if err != nil {
		return nil
	}
	listed, _ := ids.lookup(token)
	return listed.Keyspaces
}

func (ids *identities) lookup(token string) (Token, bool) {
	sum := []byte(hash(token))
	for _, t := range ids.tokens {
		if subtle.ConstantTimeCompare(sum, []byte(t.SHA256)) == 1 &&
			(t.Expires.IsZero() || time.Now().Before(t.Expires)) {
			return t, true
		}
	}
	return Token{}, false
}

// cancelWhenRevoked ends a running call, such as a change feed, once its token is revoked, expires
// or changes its role or keyspaces. It leaves ID tokens alone.
func (t *Tokens) cancelWhenRevoked(ctx context.Context, token string, cancel func()) {
	ids, _ := t.files.Current()
	first, listed := ids.lookup(token)
	for listed && retry.Sleep(ctx, reload.Interval) == nil {
		ids, _ = t.files.Current()
		now, _ := ids.lookup(token)
		sameIdentity := now.Name == first.Name && now.Role == first.Role
		if !sameIdentity || !slices.Equal(now.Keyspaces, first.Keyspaces) {
			cancel()
		}
	}
}

// cancelWhenRefused ends a running call once a new call with its token would not be admitted as
// caller. That is so after an ID token has expired, or its issuer or role has been removed.
func (t *Tokens) cancelWhenRefused(ctx context.Context, token string, caller certs.Identity, cancel func()) {
	for retry.Sleep(ctx, reload.Interval) == nil {
		if now, err := t.authenticate(ctx, token); err != nil || now.Role != caller.Role {
			cancel()
		}
	}
}
