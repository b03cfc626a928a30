package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.KeyValue;
import java.util.AbstractMap;
import java.util.AbstractSet;
import java.util.ArrayDeque;
import java.util.Comparator;
import java.util.Deque;
import java.util.Iterator;
import java.util.Map;
import java.util.Objects;
import java.util.Set;

/**
 * An immutable map from keys to values, in byte order, which also has the whole pair of each key.
 *
 * <p>It is a persistent AVL tree. A change copies the path to one key and shares the other nodes with the old tree,
 * which stays valid. So a reader needs neither a lock nor a copy.
 */
final class KeyTree extends AbstractMap<ByteString, ByteString> {
    static final Comparator<ByteString> ORDER = ByteString.unsignedLexicographicalComparator();
    static final KeyTree EMPTY = new KeyTree(null);

    /** Null if the tree is empty. */
    private final Node root;

    private record Node(ByteString key, KeyValue pair, Node left, Node right, int height, int size) {
        Node with(Node newLeft, Node newRight) {
            return new Node(key, pair, newLeft, newRight, 1 + Math.max(heightOf(newLeft), heightOf(newRight)),
                    1 + sizeOf(newLeft) + sizeOf(newRight));
        }

        /** Like {@link #with}, for subtrees whose heights may differ by two. */
        Node balanced(Node newLeft, Node newRight) {
            if (heightOf(newLeft) > heightOf(newRight) + 1) {
                Node inner = newLeft.right;
                return heightOf(inner) <= heightOf(newLeft.left) ? newLeft.with(newLeft.left, with(inner, newRight))
                        : inner.with(newLeft.with(newLeft.left, inner.left), with(inner.right, newRight));
            }
            if (heightOf(newRight) > heightOf(newLeft) + 1) {
                Node inner = newRight.left;
                return heightOf(inner) <= heightOf(newRight.right) ? newRight.with(with(newLeft, inner), newRight.right)
                        : inner.with(with(newLeft, inner.left), newRight.with(inner.right, newRight.right));
            }
            return with(newLeft, newRight);
        }
    }

    private KeyTree(Node root) {
        this.root = root;
    }

    private static int heightOf(Node node) {
        return node == null ? 0 : node.height;
    }

    private static int sizeOf(Node node) {
        return node == null ? 0 : node.size;
    }

    /** The number of nodes on the longest path, which bounds the cost of a lookup or a change. */
    int height() {
        return heightOf(root);
    }

    /** A tree in which the key has this pair. */
    KeyTree with(ByteString key, KeyValue pair) {
        return new KeyTree(insert(root, new Node(key, pair, null, null, 1, 1)));
    }

    private static Node insert(Node node, Node leaf) {
        if (node == null) {
            return leaf;
        }
        int order = ORDER.compare(leaf.key, node.key);
        if (order == 0) {
            return leaf.with(node.left, node.right);
        }
        return order < 0 ? node.balanced(insert(node.left, leaf), node.right)
                : node.balanced(node.left, insert(node.right, leaf));
    }

    /** A tree that lacks the key. */
    KeyTree without(ByteString key) {
        return new KeyTree(delete(root, key));
    }

    private static Node delete(Node node, ByteString key) {
        if (node == null) {
            return null;
        }
        int order = ORDER.compare(key, node.key);
        if (order != 0) {
            return order < 0 ? node.balanced(delete(node.left, key), node.right)
                    : node.balanced(node.left, delete(node.right, key));
        }
        if (node.right == null) {
            return node.left;
        }
        Node successor = node.right;
        while (successor.left != null) {
            successor = successor.left;
        }
        return successor.balanced(node.left, delete(node.right, successor.key));
    }

    /** The key's pair, or null. */
    KeyValue pair(ByteString key) {
        Objects.requireNonNull(key, "key");
        Node node = root;
        while (node != null) {
            int order = ORDER.compare(key, node.key);
            if (order == 0) {
                return node.pair;
            }
            node = order < 0 ? node.left : node.right;
        }
        return null;
    }

    /** A key of another type, such as String, is an error, because it would never be found. */
    @Override
    public ByteString get(Object key) {
        KeyValue pair = pair((ByteString) key);
        return pair == null ? null : pair.getValue();
    }

    @Override
    public boolean containsKey(Object key) {
        return get(key) != null;
    }

    @Override
    public Set<Map.Entry<ByteString, ByteString>> entrySet() {
        return new AbstractSet<>() {
            @Override
            public Iterator<Map.Entry<ByteString, ByteString>> iterator() {
                return new InOrder(root);
            }

            @Override
            public int size() {
                return sizeOf(root);
            }
        };
    }

    private static final class InOrder implements Iterator<Map.Entry<ByteString, ByteString>> {
        /** The nodes whose left subtree has been entered, with the next one on top. */
        private final Deque<Node> path = new ArrayDeque<>();

        InOrder(Node root) {
            descend(root);
        }

        private void descend(Node from) {
            for (Node node = from; node != null; node = node.left) {
                path.push(node);
            }
        }

        @Override
        public boolean hasNext() {
            return !path.isEmpty();
        }

        @Override
        public Map.Entry<ByteString, ByteString> next() {
            Node node = path.pop();
            descend(node.right);
            return Map.entry(node.key, node.pair.getValue());
        }
    }
}
