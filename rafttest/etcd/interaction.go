package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	"reflect"
	"slices"
	"strconv"
	"testing"
	"unsafe"

	"github.com/cockroachdb/datadriven"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/rafttest"
)

// zeros is an endless source of zero bytes.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// prepare makes every election timeout that the reference draws the shortest one, ElectionTick: it draws from the
// system's source of randomness, which this replaces. It also silences the logger that its storage falls back to.
func prepare() {
	rand.Reader = zeros{}
	raft.SetLogger(&raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)})
}

// setElectionTimeout overrides the timeout a node has drawn, until it draws the next one. The field is private.
func setElectionTimeout(node *raft.RawNode, ticks int) {
	field := reflect.ValueOf(node).Elem().FieldByName("raft").Elem().FieldByName("randomizedElectionTimeout")
	*(*int)(unsafe.Pointer(field.UnsafeAddr())) = ticks
}

// interaction is a cluster under the reference's own environment, plus what it lacks: read-index, restart, and the
// count of deliver-msgs.
type interaction struct {
	env *rafttest.InteractionEnv
}

func newInteraction(tracer raft.TraceLogger) *interaction {
	return &interaction{rafttest.NewInteractionEnv(&rafttest.InteractionOpts{
		OnConfig:                     func(config *raft.Config) { config.TraceLogger = tracer },
		SetRandomizedElectionTimeout: setElectionTimeout,
	})}
}

func (h *interaction) handle(t *testing.T, d datadriven.TestData) string {
	h.env.Output.Reset()
	var err error
	switch {
	case d.Cmd == "read-index":
		err = h.readIndex(d.CmdArgs)
	case d.Cmd == "restart":
		err = h.restart(t, d.CmdArgs)
	case d.Cmd == "deliver-msgs" && d.HasArg("count"):
		h.deliverOldest(t, d)
	default:
		return h.env.Handle(t, d)
	}
	if err != nil {
		return err.Error()
	}
	if h.env.Output.Len() == 0 {
		return "ok"
	}
	return h.env.Output.String()
}

// interrupt pulls the output from under the environment: the only thing it looks at again and again.
func (h *interaction) interrupt() {
	h.env.Output = nil
}

// misuse knows two: sending a snapshot without a term, and throwing away entries that are not applied.
func (h *interaction) misuse(d datadriven.TestData) string {
	if d.Cmd == "send-snapshot" && len(d.CmdArgs) == 2 {
		if id, err := strconv.Atoi(d.CmdArgs[0].Key); err == nil && h.env.Nodes[id-1].BasicStatus().GetTerm() == 0 {
			return "send a snapshot in term 0"
		}
	}
	if d.Cmd != "compact" || len(d.CmdArgs) != 2 {
		return ""
	}
	id, err := strconv.Atoi(d.CmdArgs[0].Key)
	index, err2 := strconv.ParseUint(d.CmdArgs[1].Key, 10, 64)
	if errors.Join(err, err2) != nil {
		return "" // refused by the command itself
	}
	if applied := h.env.Nodes[id-1].BasicStatus().Applied; index > applied {
		return fmt.Sprintf("compact up to %d, with %d applied", index, applied)
	}
	return ""
}

// readIndex asks a node for a linearizable read: read-index ID CONTEXT. The answer is in a later Ready.
func (h *interaction) readIndex(args []datadriven.CmdArg) error {
	if len(args) != 2 {
		return errors.New("read-index takes a node and a context")
	}
	id, err := strconv.Atoi(args[0].Key)
	if err != nil {
		return err
	}
	h.env.Nodes[id-1].ReadIndex([]byte(args[1].Key))
	return nil
}

// number reads an id or a count. Anything but a number from 1 up makes the command malformed.
func number(t *testing.T, text string) uint64 {
	n, err := strconv.ParseUint(text, 10, 63)
	if err != nil || n == 0 {
		t.Fatalf("%q is not a number from 1 up", text)
	}
	return n
}

// isLocal tells whether a message stays inside its node, where only a crash can lose it.
func isLocal(m *raftpb.Message) bool {
	return m.GetFrom() == m.GetTo() || raft.IsLocalMsgTarget(m.GetFrom())
}

// deliverOldest is deliver-msgs with count=N. For each recipient, the reference sees the queue only up to the first
// message that is one too many.
func (h *interaction) deliverOldest(t *testing.T, d datadriven.TestData) {
	kind, count, recipients := deliveryArguments(t, d.CmdArgs)
	handled := 0
	for _, r := range recipients {
		var matches uint64
		end := slices.IndexFunc(h.env.Messages, func(m *raftpb.Message) bool {
			if m.GetTo() == r.ID && (kind == anyType || m.GetType() == kind) && !(r.Drop && isLocal(m)) {
				matches++
			}
			return matches > count
		})
		var rest []*raftpb.Message
		if end >= 0 {
			h.env.Messages, rest = h.env.Messages[:end], h.env.Messages[end:]
		}
		handled += h.env.DeliverMsgs(kind, r)
		h.env.Messages = slices.Concat(h.env.Messages, rest)
	}
	if handled == 0 {
		h.env.Output.WriteString("no messages\n")
	}
}

// anyType makes the reference deliver messages of all types.
const anyType raftpb.MessageType = -1

func deliveryArguments(t *testing.T, args []datadriven.CmdArg) (kind raftpb.MessageType, count uint64, to []rafttest.Recipient) {
	kind = anyType
	for _, arg := range args {
		if len(arg.Vals) == 0 {
			to = append(to, rafttest.Recipient{ID: number(t, arg.Key)})
		}
		for _, value := range arg.Vals {
			switch arg.Key {
			case "count":
				count = number(t, value)
			case "drop":
				to = append(to, rafttest.Recipient{ID: number(t, value), Drop: true})
			case "type":
				known, ok := raftpb.MessageType_value[value]
				if !ok {
					t.Fatalf("unknown message type %s", value)
				}
				kind = raftpb.MessageType(known)
			}
		}
	}
	return kind, count, to
}

// restart crashes a node and starts it again from what it has stored and applied: restart ID.
func (h *interaction) restart(t *testing.T, args []datadriven.CmdArg) error {
	if len(args) != 1 || number(t, args[0].Key) > uint64(len(h.env.Nodes)) {
		t.Fatal("restart takes one node")
	}
	id := number(t, args[0].Key)
	node := &h.env.Nodes[id-1]
	node.AppendWork, node.ApplyWork = nil, nil
	h.env.Messages = slices.DeleteFunc(h.env.Messages, func(m *raftpb.Message) bool { return m.GetTo() == id && isLocal(m) })

	state, err := recoveredState(node)
	if err != nil {
		return err
	}
	node.History = append(node.History, state)
	applied := state.GetMetadata().GetIndex()
	hard, _, err := node.InitialState()
	if err != nil {
		return err
	}
	if hard.GetCommit() < applied { // the apply thread was ahead of the append thread
		hard = &raftpb.HardState{Term: new(hard.GetTerm()), Vote: new(hard.GetVote()), Commit: new(applied)}
		if err := node.SetHardState(hard); err != nil {
			return err
		}
	}
	config := *node.Config
	config.Storage, config.Applied = withMembers{node.Storage, state.GetMetadata().GetConfState()}, applied
	node.RawNode, err = raft.NewRawNode(&config)
	return err
}

// recoveredState is the state that the application of a node starts from. The reference's environment keeps a snapshot
// from a leader out of the node's History, so that snapshot may be later than History, or have later members.
func recoveredState(node *rafttest.Node) (*raftpb.Snapshot, error) {
	// The node's own Snapshot answers from History. The stored one is in the storage that it wraps, in a private type.
	stored, err := reflect.ValueOf(node.Storage).FieldByName("Storage").Interface().(raft.Storage).Snapshot()
	last := node.History[len(node.History)-1]
	if err != nil || stored.GetMetadata().GetIndex() > last.GetMetadata().GetIndex() {
		return stored, err
	}
	// The states in History share one ConfState until a membership change is applied.
	changed := slices.IndexFunc(node.History, func(state *raftpb.Snapshot) bool {
		return state.GetMetadata().GetConfState() == last.GetMetadata().GetConfState()
	})
	if node.History[changed].GetMetadata().GetIndex() > stored.GetMetadata().GetIndex() {
		return last, nil
	}
	return &raftpb.Snapshot{Data: last.GetData(), Metadata: &raftpb.SnapshotMetadata{
		Index: last.Metadata.Index, Term: last.Metadata.Term, ConfState: stored.GetMetadata().GetConfState(),
	}}, nil
}

// withMembers is a storage that starts a node with the members at its applied index, instead of its snapshot's.
type withMembers struct {
	raft.Storage
	members *raftpb.ConfState
}

func (s withMembers) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	hard, _, err := s.Storage.InitialState()
	return hard, s.members, err
}
