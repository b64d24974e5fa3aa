package etcd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// endpointsFile returns the path of the file that lists the endpoints, or "".
func (c Config) endpointsFile() string {
	if len(c.Endpoints) == 1 {
		if path, ok := strings.CutPrefix(c.Endpoints[0], "file://"); ok {
			return path
		}
	}
	return ""
}

// Resolve returns the configuration with the endpoints that its file, if it has one, lists now.
// After an error, the result has no endpoints.
func (c Config) Resolve() (Config, error) {
	path := c.endpointsFile()
	if path == "" {
		return c, nil
	}
	text, err := os.ReadFile(path)
	if err == nil {
		c.Endpoints, err = parseEndpoints(text)
	}
	if err != nil {
		return Config{}, fmt.Errorf("etcd: read the endpoints in %s: %w", path, err)
	}
	return c, nil
}

func parseEndpoints(text []byte) ([]string, error) {
	endpoints := strings.Fields(string(text))
	if len(endpoints) == 0 {
		return nil, errors.New("the file is empty")
	}
	return endpoints, nil
}

// Member is a member of the etcd cluster.
type Member struct {
	ID      uint64
	PeerURL string
	// IsLearner is true for a member that does not vote yet.
	IsLearner bool
}

// Members lists the members, as a majority of them confirms.
func (s *Store) Members(ctx context.Context) ([]Member, error) {
	resp, err := s.client.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the etcd members: %w", ctxError(ctx, err))
	}
	var members []Member
	for _, m := range resp.Members {
		members = append(members, Member{ID: m.ID, PeerURL: strings.Join(m.PeerURLs, ","), IsLearner: m.IsLearner})
	}
	return members, nil
}

// AddLearner adds a member that does not count toward the quorum. etcd allows one at a time.
func (s *Store) AddLearner(ctx context.Context, peerURL string) error {
	if _, err := s.client.MemberAddAsLearner(ctx, []string{peerURL}); err != nil {
		return fmt.Errorf("add the etcd member %s: %w", peerURL, ctxError(ctx, err))
	}
	return nil
}

// Promote makes a learner vote. etcd refuses until the learner has caught up.
func (s *Store) Promote(ctx context.Context, m Member) error {
	if _, err := s.client.MemberPromote(ctx, m.ID); err != nil {
		return fmt.Errorf("promote the etcd member %s: %w", m.PeerURL, ctxError(ctx, err))
	}
	return nil
}

// RemoveMember removes a member. etcd refuses if the others that run would not be a majority. That
// refusal takes about ten seconds.
func (s *Store) RemoveMember(ctx context.Context, m Member) error {
	// etcd counts a member as running only once it has been connected for five seconds, so it also
	// refuses just after another one has joined or restarted.
	const interval, maxAttempts = time.Second, 10
	attempts := 0
	err := retry.Poll(ctx, interval, func() (bool, error) {
		_, err := s.client.MemberRemove(ctx, m.ID)
		attempts++
		if errors.Is(err, rpctypes.ErrUnhealthy) && attempts < maxAttempts {
			return false, nil
		}
		return true, err
	})
	if err != nil {
		return fmt.Errorf("remove the etcd member %s: %w", m.PeerURL, ctxError(ctx, err))
	}
	return nil
}
