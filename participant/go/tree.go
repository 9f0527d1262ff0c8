package covenant

import (
	"encoding/base64"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"covenant.example/covenant.git/participant/go/internal/wire"
)

const (
	maxNameBytes = 64
	maxTreeBytes = 1024
	// maxNodes is more than can fit, because a node below the root takes at least four bytes.
	maxNodes = maxTreeBytes / 4
)

// A tree records what a scope, its committed children and its accepted calls have used. No decision depends on it.
type tree struct {
	own *wire.TreeNode
	// below has the descendants in preorder, with depths that count from own. omitted counts those that did not fit.
	below   []*wire.TreeNode
	omitted uint32
}

// nodeName shortens a name to maxNameBytes of valid UTF-8, because protobuf encodes no other string.
func nodeName(name string) string {
	name = strings.ToValidUTF8(name, "\uFFFD")
	return strings.ToValidUTF8(name[:min(len(name), maxNameBytes)], "")
}

func (t *tree) whole() *wire.Tree {
	return &wire.Tree{Nodes: slices.Concat([]*wire.TreeNode{t.own}, t.below), Omitted: t.omitted}
}

// adopt takes over the nodes of a child that has ended.
func (t *tree) adopt(child *wire.Tree) {
	kept := child.GetNodes()[:min(len(child.GetNodes()), maxNodes-len(t.below))]
	for _, node := range kept {
		node.Depth++
	}
	t.below = append(t.below, kept...)
	t.omitted += child.GetOmitted() + uint32(len(child.GetNodes())-len(kept))
}

// adoptCall takes over the nodes of a receipt. One node stands for a tree that is missing or malformed.
func (t *tree) adoptCall(target string, called *wire.Tree) {
	if !isWellFormed(called.GetNodes()) {
		called = &wire.Tree{Nodes: []*wire.TreeNode{{}}}
	}
	called.Nodes[0].Name, called.Nodes[0].Call = nodeName(target), true
	t.adopt(called)
}

func isWellFormed(nodes []*wire.TreeNode) bool {
	for i := 1; i < len(nodes); i++ {
		if depth := nodes[i].GetDepth(); depth == 0 || depth > nodes[i-1].GetDepth()+1 || len(nodes[i].GetName()) > maxNameBytes {
			return false
		}
	}
	return len(nodes) > 0 && nodes[0].GetDepth() == 0
}

// fitted leaves out the last nodes until the message is small enough. It is nil if not even the root fits.
func (t *tree) fitted() *wire.Tree {
	fitted := t.whole()
	for proto.Size(fitted) > maxTreeBytes {
		if len(fitted.Nodes) == 1 {
			return nil
		}
		fitted.Nodes, fitted.Omitted = fitted.Nodes[:len(fitted.Nodes)-1], fitted.Omitted+1
	}
	return fitted
}

// forReceipt is nil for a handler that did nothing.
func (t *tree) forReceipt() *wire.Tree {
	if len(t.below) == 0 && proto.Size(t.own) == 0 {
		return nil
	}
	return t.fitted()
}

// forList is the end of a commit's first list. It is empty unless the tree has more than its root.
func (t *tree) forList() string {
	if len(t.below) == 0 {
		return ""
	}
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(t.fitted())
	if err != nil || len(encoded) == 0 {
		return ""
	}
	return " tree:" + base64.RawURLEncoding.EncodeToString(encoded)
}
