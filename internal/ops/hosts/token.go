package hosts

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
)

const (
	// A join token is tokenPrefix, a secret of 130 bits, a period, and a hash of the trusted CAs.
	tokenPrefix = "plrjoin_"
	pinBytes    = 20

	maxTokenValidity = 24 * time.Hour
	maxTokens        = 1000
)

func pin(trustedCAs []byte) string {
	sum := sha256.Sum256(trustedCAs)
	return base32.StdEncoding.EncodeToString(sum[:pinBytes])
}

// CheckPin fails unless a join token was created by the cluster with these CAs.
func CheckPin(token string, trustedCAs []byte) error {
	secret, pinned, _ := strings.Cut(token, ".")
	if !strings.HasPrefix(secret, tokenPrefix) {
		return errors.New("this is not a join token; create one with `pelorus host token`")
	}
	if pinned != pin(trustedCAs) {
		return errors.New("the control node does not have the CA that the token names; check its address, " +
			"and that the token is complete")
	}
	return nil
}

func addToken(r *hostv1.Registry, roles []string, validity time.Duration, now time.Time) (string, error) {
	if validity <= 0 || validity > maxTokenValidity {
		return "", invalid("the lifetime of a join token must be positive and at most %v", maxTokenValidity)
	}
	if err := checkRoles(roles); err != nil {
		return "", err
	}
	r.JoinTokens = slices.DeleteFunc(r.JoinTokens, func(t *hostv1.JoinToken) bool {
		return now.After(t.GetExpires().AsTime())
	})
	if len(r.JoinTokens) >= maxTokens {
		return "", refused("%d join tokens are still valid; use one of them", maxTokens)
	}
	token := tokenPrefix + rand.Text() + "." + pin(r.GetTrustedCas())
	sum := sha256.Sum256([]byte(token))
	r.JoinTokens = append(r.JoinTokens,
		&hostv1.JoinToken{Sha256: sum[:], Expires: timestamppb.New(now.Add(validity)), Roles: roles})
	return token, nil
}

// checkToken fails unless a token admits a host with the given roles.
func checkToken(r *hostv1.Registry, token string, roles []string, now time.Time) error {
	sum := sha256.Sum256([]byte(token))
	for _, t := range r.GetJoinTokens() {
		if subtle.ConstantTimeCompare(sum[:], t.GetSha256()) != 1 || now.After(t.GetExpires().AsTime()) {
			continue
		}
		if slices.ContainsFunc(roles, func(role string) bool { return !slices.Contains(t.GetRoles(), role) }) {
			return connect.NewError(connect.CodePermissionDenied,
				fmt.Errorf("the join token allows only --roles %s", strings.Join(t.GetRoles(), ",")))
		}
		return nil
	}
	return connect.NewError(connect.CodePermissionDenied,
		errors.New("the join token is unknown, withdrawn or expired; create one with `pelorus host token`"))
}
