package hosts

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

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

func addToken(r *hostv1.Registry, req *hostv1.CreateJoinTokenRequest, now time.Time) (string, error) {
	validity := req.GetValidFor().AsDuration()
	if validity <= 0 || validity > maxTokenValidity {
		return "", invalid("the lifetime of a join token must be positive and at most %v", maxTokenValidity)
	}
	if err := errors.Join(checkRoles(req.GetRoles()), checkPublicNames(req.GetPublicNames())); err != nil {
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
	r.JoinTokens = append(r.JoinTokens, &hostv1.JoinToken{
		Sha256: sum[:], Expires: timestamppb.New(now.Add(validity)), Roles: req.GetRoles(),
		MaxHosts: new(max(req.GetMaxHosts(), 1)), PublicNames: req.GetPublicNames(),
	})
	return token, nil
}

// checkToken returns the stored form of a token, if it admits a host that has called from the
// HOST:PORT from.
func checkToken(
	r *hostv1.Registry, token string, h *hostv1.Host, from string, now time.Time,
) (*hostv1.JoinToken, error) {
	sum := sha256.Sum256([]byte(token))
	at := slices.IndexFunc(r.GetJoinTokens(), func(t *hostv1.JoinToken) bool {
		return subtle.ConstantTimeCompare(sum[:], t.GetSha256()) == 1 && !now.After(t.GetExpires().AsTime())
	})
	if at < 0 {
		return nil, denied(
			errors.New("the join token is unknown, withdrawn or expired; create one with `pelorus host token`"))
	}
	t := r.GetJoinTokens()[at]
	// A host may repeat its call.
	if len(t.GetUsedBy()) >= int(t.GetMaxHosts()) && !slices.Contains(t.GetUsedBy(), Fingerprint(h)) {
		return nil, denied(errors.New("the join token is used up; create another with `pelorus host token`"))
	}
	if slices.ContainsFunc(h.GetRoles(), func(role string) bool { return !slices.Contains(t.GetRoles(), role) }) {
		return nil, denied(fmt.Errorf("the join token allows only --roles %s", strings.Join(t.GetRoles(), ",")))
	}
	// Clients trust the CA for these names, so a host could pose as another one or a load balancer.
	certified := h.GetPublicNames()
	if caller, err := netip.ParseAddrPort(from); err != nil || caller.Addr().Unmap().String() != h.GetAddress() {
		certified = append([]string{h.GetAddress()}, certified...)
	}
	for _, name := range certified {
		if !slices.Contains(t.GetPublicNames(), name) {
			return nil, denied(fmt.Errorf("the join token does not allow a certificate for %.64q; create one with "+
				"`pelorus host token --public-names`", name))
		}
	}
	return t, nil
}

// useToken counts a host that has joined with a token.
func useToken(t *hostv1.JoinToken, h *hostv1.Host) {
	if !slices.Contains(t.GetUsedBy(), Fingerprint(h)) {
		t.UsedBy = append(t.UsedBy, Fingerprint(h))
	}
}

// revokeTokens withdraws all join tokens.
func revokeTokens(r *hostv1.Registry) { r.JoinTokens = nil }
